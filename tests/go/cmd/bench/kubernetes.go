package main

import (
	"fmt"
	"math"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// From Kubernetes 1.38 on, a get waits for the watch cache, and a watch asks for no previous values.
func (r run) readsFromCache() bool { return r.number("minor") >= 38 }

func (r run) watchOptions() []clientv3.OpOption {
	if r.readsFromCache() {
		return nil
	}
	return []clientv3.OpOption{clientv3.WithPrevKV()}
}

// kubernetes sends 60% updates of objects of 1 to 20 KB, 10% leased events, 30% linearizable gets and a few 500-key pages.
// Each member has 60 watch streams, and a compaction runs every 6 s.
//
// A failed request or a wrong result ends the run. The option verify adds the checks that need requests of their own during the load.
func kubernetes(r run) []figure {
	c := startCluster(r, 3)
	defer c.Close()
	client := func(n int) *clientv3.Client { return c.members[n%3].client }
	resource := func(n int) string { return fmt.Sprintf("/registry/resource%d/", n) }
	objects := make([]object, 4000)
	update := func(n int) {
		err := objects[n].update(client(n), 1000+n*7919%19000)
		check(err == nil, "%v", err)
	}
	concurrently(32, len(objects), func(n int) {
		objects[n].key = fmt.Sprintf("%snamespace%d/object-%d", resource(n%4), n%50, n)
		update(n)
	})
	var events, updated, lease atomic.Int64
	var caches []*cache
	for n := range 3 * 60 {
		caches = append(caches, watch(client(n), resource(n/3), &events, r.watchOptions()...))
	}
	var history compactor
	history.compact(client(0))
	list := func(client *clientv3.Client, kind int) {
		var expected []*object
		for n := kind; n < len(objects); n += 4 {
			expected = append(expected, &objects[n])
		}
		verifyList(client, resource(kind), expected)
	}
	if _, verify := r.options["verify"]; verify {
		verifyLeases, stopLists := c.holdLeases(), every(2*time.Second, func(n int) { list(client(n), n%4) })
		defer verifyLeases()
		defer stopLists()
	}
	var updates, gets, pages latencies
	rate := r.number("rate")
	total := c.measure(func() {
		atRate(rate, r.duration(), func() bool { return true }, func(n int, _ time.Time) {
			switch start := time.Now(); {
			case n%(6*rate) == 3*rate+1:
				history.compact(client(n))
			case n%rate == 0:
				lease.Store(int64(must(client(n).Grant(background, 6)).ID))
			case n%200 == 9:
				page := must(client(n).Get(background, resource(1), clientv3.WithPrefix(), clientv3.WithLimit(500)))
				check(len(page.Kvs) == 500 && page.More, "a page has %d keys", len(page.Kvs))
				pages.since(start)
			case n%10 < 6:
				update(int(updated.Add(1)) * 13 % len(objects))
				updates.since(start)
			case n%10 == 6:
				event := object{key: fmt.Sprint("/registry/events/", n)}
				err := event.update(client(n), 1000, clientv3.WithLease(clientv3.LeaseID(lease.Load())))
				check(err == nil, "%v", err)
			case r.readsFromCache():
				caches[n%4*3+n/4%3].get()
				gets.since(start)
			default:
				check(len(must(client(n).Get(background, objects[n%len(objects)].key)).Kvs) == 1, "an object is missing")
				gets.since(start)
			}
		})
		await("every watcher has every update", func() bool { return events.Load() >= 3*updated.Load() })
		check(events.Load() == 3*updated.Load(), "%d events for %d updates on three members", events.Load(), updated.Load())
	})
	for n := range 4 {
		list(client(n), n)
	}
	figures := []figure{{"CPU per member (s)", total.cpuSeconds}, {"peak memory per member (MiB)", total.peakMiB}}
	if *dataDir != "" {
		figures = append(figures, figure{"disk writes per member (MB)", total.writtenMB})
	}
	return append(figures, figure{"median update (ms)", median(updates.milliseconds)}, figure{"p99 update (ms)", percentile(updates.milliseconds, 99)},
		figure{"median get (ms)", median(gets.milliseconds)}, figure{"median page (ms)", median(pages.milliseconds)})
}

// leases raises the rate by half until the cluster fails it, and then bisects twice.
func leases(r run) []figure {
	nodes := &nodeLeases{cluster: startCluster(r, 3)}
	defer nodes.Close()
	for _, m := range nodes.members {
		watch(m.client, leasePrefix, &nodes.events, r.watchOptions()...)
	}
	passed, failed := 0, r.number("rate")
	// A second try, so that one stall of the machine does not decide.
	sustains := func(rate int) bool { return nodes.sustains(rate) || nodes.sustains(rate) }
	for sustains(failed) {
		passed, failed = failed, failed*3/2
	}
	check(passed > 0, "the first rate is too high already: lower the option rate")
	for range 2 {
		if rate := int(math.Sqrt(float64(passed * failed))); sustains(rate) {
			passed = rate
		} else {
			failed = rate
		}
	}
	return []figure{{"Lease updates per second", float64(passed)}}
}

const (
	leasePrefix = "/registry/leases/kube-node-lease/"
	leaseBytes  = 500
	leaseLimit  = 50 * time.Millisecond
)

type nodeLeases struct {
	*cluster
	objects        []*object
	events, writes atomic.Int64
	history        compactor
	next           int
}

// grow registers nodes, 100 per transaction.
func (l *nodeLeases) grow(nodes int) {
	for len(l.objects) < nodes {
		var puts []clientv3.Op
		for n := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint(leasePrefix, "node-", len(l.objects)+n), noise[:leaseBytes]))
		}
		revision := must(l.members[0].client.Txn(background).Then(puts...).Commit()).Header.Revision
		for _, put := range puts {
			l.objects = append(l.objects, &object{key: string(put.KeyBytes())})
			l.objects[len(l.objects)-1].revision.Store(revision)
		}
		l.writes.Add(int64(len(puts)))
	}
}

// sustains has ten nodes per update and second. Latency counts from when an update was due, and a compaction runs meanwhile.
func (l *nodeLeases) sustains(rate int) bool {
	l.grow(10 * rate)
	await("every watcher has every update", func() bool { return l.events.Load() == 3*l.writes.Load() })
	var late atomic.Int64
	count, first := rate*l.number("seconds"), l.next
	isWithinLimit := func() bool { return late.Load() <= int64(count/100) }
	atRate(rate, l.duration(), isWithinLimit, func(n int, due time.Time) {
		client := l.members[n%3].client
		if n == count/4 {
			defer l.history.compact(client)
		}
		err := l.objects[(first+n)%(10*rate)].update(client, leaseBytes)
		if err == nil {
			l.writes.Add(1)
		}
		if err != nil || time.Since(due) > leaseLimit {
			late.Add(1)
		}
	})
	l.next += count
	return isWithinLimit()
}
