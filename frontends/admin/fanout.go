package admin

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
)

// oneShardHeader marks a request that one primary repeats on another. The receiving primary does not repeat it again.
const oneShardHeader = "Leasemq-One-Shard"

// nameRangeHeader limits a repeated request for queue scores to a range of names; see backend.rankQueues.
const nameRangeHeader = "Leasemq-Name-Range"

// fanOutTimeout limits the wait for a shard that seemed reachable but does not respond.
const fanOutTimeout = 2 * time.Second

// newShardClient returns a client for the other shards' admin APIs. The host of a URL is the shard's number.
func newShardClient(shards Shards) *http.Client {
	return &http.Client{Timeout: fanOutTimeout, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			host, _, _ := net.SplitHostPort(address)
			shard, _ := strconv.Atoi(host)
			ctx, cancel := context.WithTimeout(ctx, fanOutTimeout)
			defer cancel()
			return shards.Dial(ctx, shard)
		},
		IdleConnTimeout: idleWait,
	}}
}

// fanOut repeats r, which must have no body, on the primary of every other shard. It returns the successful responses,
// and the shards that failed or are unreachable. A shard that responds with 404 appears in neither list.
func fanOut[T any](a *backend, r *http.Request) (responses []T, missing []int) {
	return fanOutBody[T](a, r, nil)
}

// fanOutBody is like fanOut for a request with the given JSON body.
func fanOutBody[T any](a *backend, r *http.Request, body []byte) (responses []T, missing []int) {
	if isRepeated(r) {
		return nil, nil
	}
	return fanOutTo[T](a, r, body, a.peers())
}

// fanOutTo is like fanOutBody for the given shards. Those that map to false count as unreachable.
func fanOutTo[T any](a *backend, r *http.Request, body []byte, peers map[int]bool) (responses []T, missing []int) {
	shards := slices.Sorted(maps.Keys(peers))
	statuses := make([]int, len(shards))
	bodies := make([]T, len(shards))
	var wg sync.WaitGroup
	for i, shard := range shards {
		if peers[shard] {
			wg.Go(func() { statuses[i] = a.repeat(r, body, shard, &bodies[i]) })
		}
	}
	wg.Wait()
	for i, status := range statuses {
		switch status {
		case http.StatusOK, http.StatusNoContent:
			responses = append(responses, bodies[i])
		case http.StatusNotFound:
		default:
			missing = append(missing, shards[i])
		}
	}
	return responses, missing
}

// isRepeated reports whether r comes from fanOut on another shard.
func isRepeated(r *http.Request) bool { return r.Header.Get(oneShardHeader) != "" }

// repeat sends r to another shard on behalf of r's client. It returns the HTTP status, or 0 after a failure.
func (a *backend) repeat(r *http.Request, body []byte, shard int, out any) (status int) {
	req, err := repeatedRequest(r, body, shard)
	if err != nil {
		return 0
	}
	res, err := a.shardClient.Do(req)
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	if res.StatusCode == http.StatusOK && json.UnmarshalRead(io.LimitReader(res.Body, maxResponseBytes), out) != nil {
		return 0
	}
	return res.StatusCode
}

// repeatedRequest returns the copy of r for another shard.
func repeatedRequest(r *http.Request, body []byte, shard int) (*http.Request, error) {
	target := fmt.Sprint("http://", shard, r.URL.RequestURI())
	req, err := http.NewRequestWithContext(r.Context(), r.Method, target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Host = "localhost" // passes the check against DNS rebinding
	req.Header.Set(relayedHeader, callerOf(r).relayedIdentity())
	req.Header.Set(oneShardHeader, "1")
	req.Header[nameRangeHeader] = r.Header[nameRangeHeader]
	req.Header[statesHeader] = r.Header[statesHeader]
	req.Header.Set("Content-Type", "application/json")
	return req, nil
}

func errMissingShards(missing []int) error {
	return fmt.Errorf("%w: no response from shards %v", core.ErrShardUnavailable, missing)
}
