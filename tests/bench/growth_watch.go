package main

import (
	"context"
	"math"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"quorate/tests/harness"
)

// openWatchStream bypasses the client's Watcher, which waits for each creation before it sends the next.
func openWatchStream(ctx context.Context, client *clientv3.Client) pb.Watch_WatchClient {
	return must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx, grpc.MaxCallRecvMsgSize(math.MaxInt32)))
}

func createWatcher(key string, revision int64) *pb.WatchRequest {
	create := &pb.WatchCreateRequest{Key: []byte(key), StartRevision: revision}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

// watchPast has each watcher read the whole history of its own key.
func watchPast(c *cluster, streams, watchersPerStream int) []figure {
	m, keys := c.members[0], streams*watchersPerStream
	eventsPerKey := (c.number("events") + keys - 1) / keys
	c.inBatches(keys*eventsPerKey, min(keys, 100), func(n int) clientv3.Op { return clientv3.OpPut(podKey(n%keys), "small") })
	// Without a restart, the newest events would come from memory.
	m.Kill()
	c.restart(m)
	clients := make([]*clientv3.Client, streams)
	for n := range clients {
		clients[n] = c.connect(m)
	}
	return c.timeJob(keys*eventsPerKey, func() {
		concurrently(streams, streams, func(s int) {
			ctx, cancel := context.WithTimeout(background, harness.Timeout)
			defer cancel()
			stream := openWatchStream(ctx, clients[s])
			sendAll(stream, watchersPerStream, func(n int) *pb.WatchRequest { return createWatcher(podKey(s*watchersPerStream+n), 1) })
			for seen := 0; seen < watchersPerStream*eventsPerKey; {
				response := must(stream.Recv())
				check(!response.Canceled, "a watcher was cancelled: %v", response)
				seen += len(response.Events)
			}
		})
	})
}

// endWatchers ends many watchers of one key, either one by one or by closing their connection.
func endWatchers(c *cluster, size int, oneByOne bool) []figure {
	m := c.members[0]
	client := c.connect(m)
	stream := openWatchStream(background, client)
	sent := sendAll(stream, size, func(int) *pb.WatchRequest { return createWatcher("one", 0) })
	for range size {
		check(must(stream.Recv()).Created, "a watcher was not created")
	}
	<-sent
	return c.timeJobWithPuts(size, func() {
		if oneByOne {
			sendAll(stream, size, func(n int) *pb.WatchRequest {
				return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: int64(n)}}}
			})
			for range size {
				check(must(stream.Recv()).Canceled, "a watcher was not cancelled")
			}
		}
		client.Close()
		m.Await("has no watchers", func() bool {
			metrics, _ := harness.Get(m.MetricsURL + "/metrics")
			return strings.Contains(metrics, "\netcd_debugging_mvcc_watcher_total 0\n")
		})
	})
}
