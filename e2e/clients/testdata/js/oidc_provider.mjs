// An OpenID Connect provider for the console's test. Anyone can log in, and only ann has a role.
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const loginPage = `<!doctype html><link rel="icon" href="data:,"><form>
<button name="user" value="ann">ann</button><button name="user" value="eve">eve</button><button name="user" value="">Cancel</button></form>`;

// startProvider returns when the provider listens. It runs until the script ends.
export async function startProvider(issuer, redirectURL) {
  const provider = new Provider(issuer, {
    clients: [{ client_id: "leasemq", client_secret: "secret-of-the-client", redirect_uris: [redirectURL] }],
    pkce: { required: () => true },
    claims: { email: ["email", "email_verified"], profile: ["realm_access"] },
    features: { devInteractions: { enabled: false } }, // its pages load fonts from the internet
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: `${sub}@example.org`, email_verified: true, realm_access: { roles: sub === "ann" ? ["on-call"] : [] } }),
    }),
  });
  const serve = provider.callback();
  const server = createServer(async (req, res) => {
    if (!req.url.startsWith("/interaction/")) return serve(req, res);
    const accountId = new URL(req.url, issuer).searchParams.get("user");
    if (accountId === null) return res.setHeader("Content-Type", "text/html").end(loginPage);
    if (accountId === "") return provider.interactionFinished(req, res, { error: "access_denied" });
    const grant = new provider.Grant({ accountId, clientId: "leasemq" });
    grant.addOIDCScope("openid profile email");
    return provider.interactionFinished(req, res, { login: { accountId }, consent: { grantId: await grant.save() } });
  });
  const { hostname, port } = new URL(issuer);
  await once(server.listen(port, hostname).unref(), "listening");
}
