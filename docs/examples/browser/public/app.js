import { Client } from "@stomp/stompjs";

const destination = "/topic/chat";
const form = document.querySelector("form");

const client = new Client({
  brokerURL: `${location.origin.replace("http", "ws")}/ws`,
  reconnectDelay: 1000,
  // A subscription ends with its connection, so subscribe again after every reconnect.
  onConnect() {
    client.watchForReceipt("subscribed", () => showStatus("Connected", true));
    client.subscribe(destination, showMessage, { receipt: "subscribed" });
  },
  onStompError: (frame) => console.error("The broker reported:", frame.headers.message),
  onWebSocketClose: () => showStatus("Reconnecting", false),
});
client.activate();

form.addEventListener("submit", (event) => {
  event.preventDefault();
  client.publish({ destination, body: form.elements.text.value, headers: { "content-type": "text/plain" } });
  form.reset();
});

function showMessage(message) {
  const item = document.createElement("li");
  item.textContent = message.body; // never innerHTML, because other users wrote the text
  document.querySelector("#messages").append(item);
}

function showStatus(text, ready) {
  document.querySelector("#status").textContent = text;
  form.elements.send.disabled = !ready;
}
