# Build from the repository root: docker build -f deploy/Dockerfile -t leasemq .
# For the development image: docker build -f deploy/Dockerfile --target dev -t leasemq-dev .
# For the Mosquitto replacement: docker build -f deploy/Dockerfile --target mosquitto -t leasemq-mosquitto .
# docs/deploy/docker.md explains how to run the images.

FROM --platform=$BUILDPLATFORM docker.io/library/golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS TARGETARCH VERSION REVISION
RUN --mount=type=cache,target=/root/.cache/go-build \
    mkdir -p /out/data && cp /etc/ssl/certs/ca-certificates.crt LICENSE /out/ && bash deploy/notice >/out/NOTICE && \
    CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -buildvcs=false -o /out/broker \
      -ldflags "-s -w -X github.com/leasemq/broker/cmd/cli.version=$VERSION -X github.com/leasemq/broker/cmd/cli.revision=$REVISION" \
      ./cmd/broker

# The programs that init scripts and health checks expect in the images of LocalStack and ElasticMQ.
FROM docker.io/library/debian:13-slim AS dev-tools
RUN --mount=source=deploy/dev/requirements.txt,target=/run/requirements.txt \
    apt-get update && \
    apt-get install -y --no-install-recommends ca-certificates curl jq netcat-openbsd python3-venv wget && \
    apt-get clean && rm -r /var/lib/apt/lists/* && \
    python3 -m venv /usr/local/aws && \
    /usr/local/aws/bin/pip install --no-cache-dir --no-deps -r /run/requirements.txt && \
    rm -r /usr/local/aws/lib/python3*/site-packages/awscli/examples && \
    ln -s /usr/local/aws/bin/awslocal /usr/local/bin/ && \
    install -d -m 1777 /data /var/lib/localstack /opt/code/localstack && \
    mkdir -p /etc/localstack/init/ready.d

FROM dev-tools AS dev
LABEL org.opencontainers.image.title="LeaseMQ for development" \
      org.opencontainers.image.description="Replaces LocalStack (SQS and SNS) and ElasticMQ. Has no login and is not for production"
COPY --from=build /out/LICENSE /out/NOTICE /usr/share/doc/leasemq/
COPY --from=build /out/broker /usr/local/bin/
COPY --chmod=755 deploy/dev/aws deploy/dev/docker-entrypoint.sh deploy/dev/localstack /usr/local/bin/
# The AWS clients look here last, so the user's own credentials and region take precedence.
RUN printf '[Credentials]\naws_access_key_id = test\naws_secret_access_key = test\n' >/etc/boto.cfg && \
    mkdir /etc/skel/.aws && printf '[default]\nregion = us-east-1\n' >/etc/skel/.aws/config && cp -r /etc/skel/.aws /root/
# Init scripts resolve relative paths from LocalStack's working directory.
WORKDIR /opt/code/localstack
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/local/aws/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 \
    BROKER_LISTEN=0.0.0.0 BROKER_DEV=true AWS_ENDPOINT_URL=http://localhost:4566
# SQS and SNS on the ports of LocalStack and ElasticMQ, and the web console
EXPOSE 4566 9324 9325
HEALTHCHECK --interval=2s --timeout=5s --start-period=5m CMD ["localstack", "status"]
ENTRYPOINT ["docker-entrypoint.sh"]

FROM docker.io/library/debian:13-slim AS mosquitto
LABEL org.opencontainers.image.title="LeaseMQ for Mosquitto setups" \
      org.opencontainers.image.description="Replaces the eclipse-mosquitto image, and runs its configuration"
# The programs that commands and health checks expect in Mosquitto's Alpine image. Debian's BusyBox lacks pgrep, pkill and
# "nc -z". mosquitto_passwd is in the server's package, so it is extracted.
RUN apt-get update && \
    apt-get install -y --no-install-recommends busybox ca-certificates mosquitto-clients netcat-openbsd passwd procps tzdata && \
    cd /tmp && apt-get download mosquitto && \
    dpkg-deb --fsys-tarfile mosquitto_*.deb | tar -x -C / ./usr/bin/mosquitto_passwd ./usr/share/doc/mosquitto/copyright && \
    apt-get clean && rm -r mosquitto_*.deb /var/lib/apt/lists/* && \
    for applet in ash netstat pidof ps sh wget; do ln -sf busybox /usr/bin/$applet; done && \
    groupadd --gid 1883 mosquitto && \
    useradd --uid 1883 --gid 1883 --no-create-home --home-dir /var/empty --shell /usr/sbin/nologin mosquitto && \
    install -d -o mosquitto -g mosquitto /mosquitto /mosquitto/config /mosquitto/data /mosquitto/log && \
    mkdir /usr/libexec/leasemq /usr/share/leasemq && ln -s /usr/local/bin/broker /usr/libexec/leasemq/mosquitto && \
    printf 'listener 1883\nallow_anonymous true\n' >/mosquitto-no-auth.conf && \
    printf '#!/bin/sh\nexec "$@"\n' >/docker-entrypoint.sh && chmod 755 /docker-entrypoint.sh
COPY --from=build /out/LICENSE /out/NOTICE /usr/share/doc/leasemq/
COPY --from=build /out/broker /usr/local/bin/
COPY --chmod=755 deploy/mosquitto/mosquitto /usr/sbin/
COPY --chmod=644 deploy/mosquitto/mosquitto.conf /usr/share/leasemq/
COPY --chmod=644 --chown=1883:1883 deploy/mosquitto/mosquitto.conf /mosquitto/config/
# Every user can write to /dev/shm, even in a read-only container.
ENV BROKER_ADMIN_TOKEN_FILE=/dev/shm/leasemq-admin-token
VOLUME /mosquitto/data /mosquitto/log
EXPOSE 1883
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["/usr/sbin/mosquitto", "-c", "/mosquitto/config/mosquitto.conf"]

# The production image comes last, which makes it the default target.
FROM scratch
LABEL org.opencontainers.image.title="LeaseMQ" \
      org.opencontainers.image.description="A durable message broker that serves the same queues over several protocols" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/LICENSE /out/NOTICE /usr/share/doc/leasemq/
COPY --from=build /out/broker /usr/local/bin/
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
# The default data directory is ./data, which is the volume /data.
WORKDIR /
VOLUME /data
# The broker refuses to listen on all interfaces until authentication or development mode is configured.
ENV PATH=/usr/local/bin BROKER_LISTEN=0.0.0.0
# SQS
EXPOSE 9324
# Admin API and web console
EXPOSE 9325
# STOMP over TCP and WebSocket
EXPOSE 61613 15674
# OpenWire, which is off unless BROKER_OPENWIRE_LISTEN=:61616 is set
EXPOSE 61616
# AMQP, which is off unless BROKER_AMQP_LISTEN=:5672 is set
EXPOSE 5672
# MQTT over TCP and WebSocket
EXPOSE 1883 8083
# Cluster nodes also connect to each other on TCP 6222, 7946 and 7947, and UDP 7946. Clients do not need these ports.
HEALTHCHECK --interval=5s --timeout=5s --start-period=1m CMD ["broker", "health"]
ENTRYPOINT ["broker"]
