// Command browser serves a chat page that uses STOMP over WebSocket. Run it with "npm start", which installs stomp.js.
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"

	"github.com/leasemq/broker"
)

func main() {
	slog.SetLogLoggerLevel(slog.LevelWarn) // keep the broker quiet
	log.Fatal(run(context.Background()))
}

func run(ctx context.Context) error {
	node, err := broker.Run(ctx, broker.WithFrontends("stomp"))
	if err != nil {
		return err
	}
	defer node.Close()

	mux := http.NewServeMux()
	mux.Handle("/", http.FileServer(http.Dir("public")))
	mux.Handle("/stompjs/", http.StripPrefix("/stompjs", http.FileServer(http.Dir("node_modules/@stomp/stompjs/esm6"))))
	mux.Handle("/ws", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node.Addr("stomp_ws")}))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Printf("Open http://%s/ in two tabs.\n", listener.Addr())
	return http.Serve(listener, mux)
}
