# Build from the repository root: docker build -f deploy/Dockerfile -t leasemq .
# docs/docker.md explains how to run the image.

FROM --platform=$BUILDPLATFORM docker.io/library/golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS TARGETARCH VERSION REVISION
RUN --mount=type=cache,target=/root/.cache/go-build \
    mkdir -p /out/data && cp /etc/ssl/certs/ca-certificates.crt LICENSE NOTICE /out/ && \
    CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -buildvcs=false -o /out/broker \
      -ldflags "-s -w -X github.com/leasemq/broker/cmd/cli.version=$VERSION -X github.com/leasemq/broker/cmd/cli.revision=$REVISION" \
      ./cmd/broker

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
