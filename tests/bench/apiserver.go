package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// An API server has a watch stream for each resource, and most of them are quiet.
	watchStreams = 57
	// The size of the pages from which it fills its cache if the server lacks RangeStream.
	pageKeys = 10_000
	// It decodes each chunk or page before it takes the next.
	listBytesPerSecond = 100e6
)

// list reads a prefix in pages, and returns the revision of all of them.
func list(ctx context.Context, client *clientv3.Client, prefix string, visit func(*clientv3.GetResponse), options ...clientv3.OpOption) (revision int64, err error) {
	options = append([]clientv3.OpOption{clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)), clientv3.WithLimit(pageKeys)}, options...)
	for from := prefix; ; {
		page, err := client.Get(ctx, from, append(options, clientv3.WithRev(revision))...)
		if err != nil {
			return 0, err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		visit(page)
		if !page.More {
			return revision, nil
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// stream reads a prefix as the API server does from Kubernetes 1.37 on: in one RangeStream, without a limit or a revision.
func stream(client *clientv3.Client, prefix string, visit func(*clientv3.GetResponse)) (revision int64, err error) {
	chunks, err := client.GetStream(background, prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	var received, count int64
	for chunk := range chunks {
		if chunk.Err() != nil {
			return 0, chunk.Err()
		}
		visit((*clientv3.GetResponse)(chunk.RangeResponse))
		// Only the last chunk has a count and a header.
		received, count, revision = received+int64(len(chunk.Kvs)), chunk.Count, chunk.Header.GetRevision()
	}
	check(revision > 0 && received == count, "the stream of %s had %d of %d keys, at revision %d", prefix, received, count, revision)
	return revision, nil
}

// A listing counts what an API server has read at its start.
type listing struct{ objects, bytes, pagedLists int }

// An apiServer imitates one process of the API server, which uses one member.
type apiServer struct {
	// A connection for each busy resource, by its prefix. The quiet ones share that of the empty prefix.
	clients map[string]*clientv3.Client
	caches  map[string]*cache
	// The events of the busy resources' watches.
	events  atomic.Int64
	stopped atomic.Bool
}

func (c *cluster) newAPIServer(m *member) *apiServer {
	s := &apiServer{clients: map[string]*clientv3.Client{}, caches: map[string]*cache{}}
	for _, prefix := range append([]string{eventPrefix, ""}, cachedPrefixes...) {
		s.clients[prefix] = c.connect(m)
	}
	for n := range watchStreams - len(cachedPrefixes) {
		watch(s.clients[""], fmt.Sprintf("/registry/quiet%d/", n), &s.events, c.watchOptions()...)
	}
	return s
}

// The API server does not watch Events.
var cachedPrefixes = []string{nodePrefix, leasePrefix, ownerPrefix, podPrefix}

// follow starts the watch of a busy resource after this revision.
func (s *apiServer) follow(prefix string, revision int64, options []clientv3.OpOption) {
	s.caches[prefix] = follow(s.clients[prefix], prefix, revision, func(events []*clientv3.Event) { s.events.Add(int64(len(events))) }, options...)
}

// fillCaches lists each busy resource, watches it from there, and waits until the watch has caught up.
func (s *apiServer) fillCaches(options []clientv3.OpOption) (read listing, err error) {
	for _, prefix := range cachedPrefixes {
		next := time.Now()
		visit := func(page *clientv3.GetResponse) {
			read.objects += len(page.Kvs)
			for _, kv := range page.Kvs {
				read.bytes += len(kv.Key) + len(kv.Value)
				next = next.Add(time.Duration(len(kv.Value)) * time.Second / listBytesPerSecond)
			}
			time.Sleep(time.Until(next))
			next = time.Now()
		}
		revision, err := stream(s.clients[prefix], prefix, visit)
		if status.Code(err) == codes.Unimplemented {
			read.pagedLists++
			revision, err = list(background, s.clients[prefix], prefix, visit)
		}
		if err != nil {
			return read, err
		}
		s.follow(prefix, revision, options)
		if err := s.caches[prefix].get(); err != nil {
			return read, err
		}
	}
	return read, nil
}

// stop ends the watches, and fails the requests in flight.
func (s *apiServer) stop() {
	s.stopped.Store(true)
	for _, client := range s.clients {
		client.Close()
	}
}
