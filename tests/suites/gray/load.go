package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const requestTimeout = 3 * time.Second

// leaseSeconds leaves the 7 s after which a stalled member moves keep-alives, although the last renewal was a third of it ago.
const leaseSeconds = 15

type request struct {
	start time.Time
	took  time.Duration
	err   error
}

// A load starts requests at a fixed rate, whether or not the earlier ones have ended.
type load struct {
	stopping atomic.Bool
	running  sync.WaitGroup
	mutex    sync.Mutex
	requests []request
}

func startLoad(perSecond int, call func(ctx context.Context, n int) error) *load {
	l := &load{}
	l.running.Go(func() {
		for n, began := 0, time.Now(); !l.stopping.Load(); n++ {
			l.running.Go(func() {
				start := time.Now()
				err := withTimeout(requestTimeout, func(ctx context.Context) error { return call(ctx, n) })
				l.mutex.Lock()
				defer l.mutex.Unlock()
				l.requests = append(l.requests, request{start, time.Since(start), err})
			})
			time.Sleep(time.Until(began.Add(time.Duration(n+1) * time.Second / time.Duration(perSecond))))
		}
	})
	return l
}

// stop waits for the requests in flight.
func stop(loads ...*load) {
	for _, l := range loads {
		l.stopping.Store(true)
	}
	for _, l := range loads {
		l.running.Wait()
	}
}

type summary struct {
	count, failed int
	p90, longest  time.Duration
	// The start of the last request that failed, after the start of the period, and its error.
	lastFailure time.Duration
	lastError   error
}

// between summarizes the finished requests that started in this period.
func (l *load) between(from, to time.Time) (s summary) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	var times []time.Duration
	for _, r := range l.requests {
		if r.start.Before(from) || !r.start.Before(to) {
			continue
		}
		times = append(times, r.took.Round(10*time.Microsecond))
		if r.err != nil {
			s.failed++
			if after := r.start.Sub(from).Round(100 * time.Millisecond); after >= s.lastFailure {
				s.lastFailure, s.lastError = after, r.err
			}
		}
	}
	check(len(times) > 0, "no request started in the period")
	slices.Sort(times)
	s.count, s.p90, s.longest = len(times), times[len(times)*9/10], times[len(times)-1].Round(time.Millisecond)
	return s
}

// startMixed sends puts and linearizable gets. Each response must have at least the revision of all that preceded its request.
func startMixed(client *clientv3.Client, perSecond int) (l *load, revision *atomic.Int64) {
	value, revision := strings.Repeat("x", *valueBytes), new(atomic.Int64)
	return startLoad(perSecond, func(ctx context.Context, n int) error {
		before, got := revision.Load(), int64(0)
		if n%2 == 0 {
			response, err := client.Put(ctx, fmt.Sprint("k", n%100), value)
			if err != nil {
				return err
			}
			before, got = before+1, response.Header.Revision
		} else {
			response, err := client.Get(ctx, "k0")
			if err != nil {
				return err
			}
			got = response.Header.Revision
		}
		check(got >= before, "not linearizable: revision %d after %d", got, before)
		for seen := revision.Load(); got > seen && !revision.CompareAndSwap(seen, got); seen = revision.Load() {
		}
		return nil
	}), revision
}

// A watch requires a leader, as those of Kubernetes do, and must see every revision once.
type watch struct{ revision atomic.Int64 }

// startWatches opens separate streams, which the client spreads over its endpoints. It must precede the first write.
func startWatches(client *clientv3.Client, count int) (watches []*watch) {
	for range count {
		w := &watch{}
		w.revision.Store(1)
		events := clientv3.NewWatcher(client).Watch(clientv3.WithRequireLeader(client.Ctx()), "k", clientv3.WithPrefix(), clientv3.WithRev(2))
		go func() {
			for response := range events {
				for _, event := range response.Events {
					check(event.Kv.ModRevision == w.revision.Add(1), "a watch got revision %d after %d", event.Kv.ModRevision, w.revision.Load()-1)
				}
			}
		}()
		watches = append(watches, w)
	}
	return watches
}

// behind counts the watches that have ended, or do not reach the revision within a request's timeout.
func behind(watches []*watch, revision int64) int {
	for deadline := time.Now().Add(requestTimeout); ; time.Sleep(10 * time.Millisecond) {
		watches = slices.DeleteFunc(slices.Clone(watches), func(w *watch) bool { return w.revision.Load() >= revision })
		if len(watches) == 0 || time.Now().After(deadline) {
			return len(watches)
		}
	}
}

// startLeases keeps leases alive on separate streams. The result counts those that the client has given up.
func startLeases(client *clientv3.Client, count int) *atomic.Int64 {
	lost := new(atomic.Int64)
	leases := make([]clientv3.LeaseID, count)
	for n := range leases {
		leases[n] = must(client.Grant(client.Ctx(), leaseSeconds)).ID
	}
	for _, id := range leases {
		lessor := clientv3.NewLease(client)
		renewals := must(lessor.KeepAlive(client.Ctx(), id))
		<-renewals
		go func() {
			defer lessor.Close()
			for range renewals {
			}
			lost.Add(1)
		}()
	}
	return lost
}
