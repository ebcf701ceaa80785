package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const leaseSeconds = 10

// A goSession is the clientv3 side of the protocol of [library].
type goSession struct {
	*clientv3.Client
	name string
}

func serveClientv3() {
	sessions := map[string]goSession{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		switch name, command := words[0], words[1]; command {
		case "open":
			sessions[name] = goSession{connect(strings.Split(words[3], ",")...), name}
			go sessions[name].open(must(strconv.Atoi(words[2])))
		case "close":
			go sessions[name].Close()
			delete(sessions, name)
		default:
			go sessions[name].call(command, words[2])
		}
	}
}

// connect uses the keepalive settings of the Kubernetes API server.
func connect(endpoints ...string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(), DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second,
	}))
}

func (s goSession) report(words ...any) {
	fmt.Println(s.name, strings.ReplaceAll(fmt.Sprintln(words...), "\n", " "))
}

func (s goSession) open(copies int) {
	defer func() {
		if failure := recover(); failure != nil {
			s.report("opened", failure)
		}
	}()
	ctx := s.Ctx()
	// An observer needs a session, but does not depend on its lease.
	election := concurrency.NewElection(must(concurrency.NewSession(s.Client, concurrency.WithTTL(3600))), electionName)
	// Streams spread over the members only once all connections are ready.
	time.Sleep(500 * time.Millisecond)
	for n := range copies {
		watcher := clientv3.NewWatcher(s.Client)
		s.watch(fmt.Sprint("plain", n), tickKey, watcher.Watch(ctx, tickKey))
		s.watch(fmt.Sprint("quiet", n), quietKey, watcher.Watch(ctx, quietKey))
	}
	for n := range copies {
		// After a Get at another member, a watch from the next revision is ahead of a stalled member. That member then cannot report
		// progress to the other watches on the same gRPC stream.
		watcher := clientv3.NewWatcher(s.Client)
		s.watch(fmt.Sprint("quiet-with-future", n), quietKey, watcher.Watch(ctx, quietKey))
		watcher.Watch(ctx, "future", clientv3.WithRev(1<<40))
	}
	for n := range copies {
		s.watch(fmt.Sprint("leader", n), tickKey, clientv3.NewWatcher(s.Client).Watch(clientv3.WithRequireLeader(ctx), tickKey))
	}
	var leases []clientv3.LeaseID
	for range copies {
		leases = append(leases, must(s.Grant(ctx, leaseSeconds)).ID)
	}
	for _, id := range leases {
		s.keepAlive(id)
	}
	s.observe(election)
	s.report("opened")
}

func (s goSession) watch(stream, key string, responses clientv3.WatchChan) {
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

func (s goSession) observe(election *concurrency.Election) {
	s.report("stream", "observer", electionSource)
	go func() {
		for response := range election.Observe(s.Ctx()) {
			s.report("event", "observer", string(response.Kvs[0].Value))
		}
		s.report("ended", "observer", "closed")
	}()
}

// keepAlive uses a gRPC stream of its own.
func (s goSession) keepAlive(id clientv3.LeaseID) {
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

func (s goSession) call(method, number string) {
	ctx, cancel := context.WithTimeout(s.Ctx(), callTimeout)
	defer cancel()
	// Large enough for the faults that lose large packets.
	operation := clientv3.OpPut("load", strings.Repeat("x", 2000))
	if method == "get" {
		operation = clientv3.OpGet("load")
	}
	if _, err := s.Do(ctx, operation); err != nil {
		s.report("done", number, err)
	} else {
		s.report("done", number)
	}
}
