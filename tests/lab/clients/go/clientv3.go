package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

type goSession struct {
	*clientv3.Client
	reporter
	// The session of its observer and its locks.
	holder *concurrency.Session
	calls  atomic.Int64
}

// highestRevision is that of all linearizable responses to this process.
var highestRevision atomic.Int64

// connect uses the keepalive settings of the Kubernetes API server.
func connect(endpoints []string) *clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second}
	if strings.HasPrefix(endpoints[0], "https://") {
		files := transport.TLSInfo{TrustedCAFile: os.Getenv("LAB_CACERT"), CertFile: os.Getenv("LAB_CERT"), KeyFile: os.Getenv("LAB_KEY")}
		config.TLS = must(files.ClientConfig())
	}
	config.Username, config.Password, _ = strings.Cut(os.Getenv("LAB_USER"), ":")
	return must(clientv3.New(config))
}

func (s *goSession) open(copies, leaseSeconds int) {
	ctx := s.Ctx()
	// An observer needs a session, but does not depend on its lease.
	s.holder = must(concurrency.NewSession(s.Client, concurrency.WithTTL(3600)))
	// Streams spread over the members only once all connections are ready.
	time.Sleep(500 * time.Millisecond)
	if copies == 0 {
		return
	}
	for n := range copies {
		watcher := s.newWatcher(ctx)
		s.watch(fmt.Sprint("plain", n), tickKey, watcher.Watch(ctx, tickKey))
		s.watch(fmt.Sprint("quiet", n), quietKey, watcher.Watch(ctx, quietKey))
	}
	for n := range copies {
		// After a Get at another member, a watch from the next revision is ahead of a stalled member. That member then cannot report
		// progress to the other watches on the same gRPC stream.
		watcher := s.newWatcher(ctx)
		s.watch(fmt.Sprint("quiet-with-future", n), quietKey, watcher.Watch(ctx, quietKey))
		watcher.Watch(ctx, "future", clientv3.WithRev(1<<40))
	}
	for n := range copies {
		ctx := clientv3.WithRequireLeader(ctx)
		s.watch(fmt.Sprint("leader", n), tickKey, s.newWatcher(ctx).Watch(ctx, tickKey))
	}
	var leases []clientv3.LeaseID
	for range copies {
		leases = append(leases, must(s.Grant(ctx, int64(leaseSeconds))).ID)
	}
	for _, id := range leases {
		s.keepAlive(id)
	}
	s.Watcher = s.newWatcher(ctx)
	s.observe(concurrency.NewElection(s.holder, electionName))
}

// newWatcher returns one with a gRPC stream of its own. clientv3 logs in for each stream, and etcd's proxy can take the token to a member
// that does not know it yet. That is no effect of a fault, so the stream is opened in advance.
func (s *goSession) newWatcher(ctx context.Context) clientv3.Watcher {
	watcher := clientv3.NewWatcher(s.Client)
	if s.Username != "" {
		harness.Await("a watch stream opens", func() bool {
			response := <-watcher.Watch(ctx, "unused", clientv3.WithCreatedNotify())
			return response.Created && response.Err() == nil
		})
		time.Sleep(100 * time.Millisecond)
	}
	return watcher
}

func (s *goSession) watch(stream, key string, responses clientv3.WatchChan) {
	s.report("stream", stream, key)
	go func() {
		for response := range responses {
			if err := response.Err(); err != nil {
				s.report("ended", stream, err)
			} else if len(response.Events) == 0 {
				s.report("empty", stream)
			}
			for _, event := range response.Events {
				s.report("event", stream, event.Kv.Version)
			}
		}
		s.report("ended", stream, "closed")
	}()
}

func (s *goSession) observe(election *concurrency.Election) {
	s.report("stream", "observer", electionSource)
	go func() {
		for response := range election.Observe(s.Ctx()) {
			s.report("event", "observer", string(response.Kvs[0].Value))
		}
		s.report("ended", "observer", "closed")
	}()
}

// keepAlive uses a gRPC stream of its own.
func (s *goSession) keepAlive(id clientv3.LeaseID) {
	lessor := clientv3.NewLease(s.Client)
	renewals := must(lessor.KeepAlive(s.Ctx(), id))
	<-renewals
	s.report("lease", int64(id))
	go func() {
		defer lessor.Close()
		for range renewals {
		}
		s.report("lost", int64(id))
	}()
}

func (s *goSession) checkRevision(method string, revision, least int64) {
	if revision < least {
		s.report("stale", fmt.Sprintf("a %s has revision %d instead of at least %d", method, revision, least))
	}
	for highest := highestRevision.Load(); highest < revision && !highestRevision.CompareAndSwap(highest, revision); {
		highest = highestRevision.Load()
	}
}

func (s *goSession) call(method string) (err error) {
	ctx, cancel := context.WithTimeout(s.Ctx(), callTimeout)
	defer cancel()
	number, withLeader := s.calls.Add(1), clientv3.WithRequireLeader(ctx)
	known := highestRevision.Load()
	switch method {
	case "put":
		var response *clientv3.PutResponse
		if response, err = s.Put(ctx, "load", loadValue); err == nil {
			s.checkRevision(method, response.Header.Revision, known+1)
		}
	case "get":
		var response *clientv3.GetResponse
		if response, err = s.Get(ctx, "load"); err == nil {
			s.checkRevision(method, response.Header.Revision, known)
		}
	case "local":
		// The member may refuse these, but that must not harm the other reads on the connection.
		if number%5 == 0 {
			go s.call("get")
		}
		_, err = s.Get(ctx, "load", clientv3.WithSerializable())
	case "check":
		_, err = s.Get(withLeader, "load")
	case "renew":
		_, err = s.KeepAliveOnce(withLeader, s.holder.Lease())
	case "lock":
		lock := concurrency.NewMutex(s.holder, fmt.Sprint("lock/", number))
		if err = lock.Lock(withLeader); err == nil {
			err = lock.Unlock(withLeader)
		}
	case "watch":
		watcher := clientv3.NewWatcher(s.Client)
		defer watcher.Close()
		created := <-watcher.Watch(withLeader, "load", clientv3.WithCreatedNotify())
		if err = errors.Join(created.Err(), ctx.Err()); err == nil && !created.Created {
			err = errors.New("a watch closed before it was created")
		}
	default:
		panic("unknown method " + method)
	}
	return err
}
