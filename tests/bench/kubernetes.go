package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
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

// A mix is 60% updates of objects of 1 to 20 KB, 10% leased events, 30% linearizable gets and a few 500-key pages.
// Each member has 60 watch streams, and a compaction runs every 6 s.
type mix struct {
	*cluster
	objects []slot
	caches  []*cache
	history compactor
	// The number of updates that were sent and acknowledged, and of their events at all members.
	sent, updated, events atomic.Int64
	lease, leased         atomic.Int64
}

// A mixResult has the latencies from when each request was due.
type mixResult struct {
	updates, gets, pages latencies
	// Updates that have failed, or were slower than slowUpdate.
	slow    atomic.Int64
	failure atomic.Pointer[error]
}

const slowUpdate = 250 * time.Millisecond

func mixPrefix(n int) string { return fmt.Sprintf("/registry/resource%d/", n) }
func mixKey(n int) string    { return fmt.Sprintf("%snamespace%d/object-%d", mixPrefix(n%4), n%50, n) }

func startMix(r run) *mix {
	m := &mix{cluster: startCluster(r, 3), objects: make([]slot, 4000)}
	concurrently(32, len(m.objects), func(n int) { noError(m.update(n)) })
	for n := range 3 * 60 {
		m.caches = append(m.caches, watch(m.client(n), mixPrefix(n/3), &m.events, r.watchOptions()...))
	}
	noError(m.history.compact(m.client(0)))
	return m
}

func (m *mix) client(n int) *clientv3.Client { return m.members[n%3].client }

func (m *mix) update(n int) error {
	return m.objects[n].update(m.client(n), write{key: mixKey(n), bytes: 1000 + n*7919%19000})
}

// send sends the mix for the run's duration, or until proceed returns false.
func (m *mix) send(rate int, proceed func(*mixResult) bool) *mixResult {
	result := &mixResult{}
	noError(m.grant(m.client(0)))
	atRate(rate, m.duration(), func() bool { return proceed(result) }, func(n int, due time.Time) {
		var err error
		switch client := m.client(n); {
		case n%(6*rate) == 3*rate+1:
			err = m.history.compact(client)
		case n%rate == 0:
			err = m.grant(client)
		case n%200 == 9:
			err = expectKeys(500)(client.Get(background, mixPrefix(1), clientv3.WithPrefix(), clientv3.WithLimit(500)))
			result.pages.since(due)
		case n%10 < 6:
			if err = m.update(int(m.sent.Add(1)) * 13 % len(m.objects)); err == nil {
				m.updated.Add(1)
			}
			result.updates.since(due)
			if err != nil || time.Since(due) > slowUpdate {
				result.slow.Add(1)
			}
		case n%10 == 6:
			key := fmt.Sprint(eventPrefix, m.leased.Add(1))
			err = new(slot).update(client, write{key: key, bytes: 1000, lease: clientv3.LeaseID(m.lease.Load())})
		case m.readsFromCache():
			err = m.caches[n%4*3+n/4%3].get()
			result.gets.since(due)
		default:
			err = expectKeys(1)(client.Get(background, mixKey(n%len(m.objects))))
			result.gets.since(due)
		}
		if err != nil {
			result.failure.Store(&err)
		}
	})
	return result
}

func (m *mix) grant(client *clientv3.Client) error {
	granted, err := client.Grant(background, 6)
	if err == nil {
		m.lease.Store(int64(granted.ID))
	}
	return err
}

// expectKeys returns a function that passes on the error of a read, and ends the run at a wrong result.
func expectKeys(count int) func(*clientv3.GetResponse, error) error {
	return func(response *clientv3.GetResponse, err error) error {
		if err == nil {
			check(len(response.Kvs) == count, "a read returned %d keys, not %d", len(response.Kvs), count)
		}
		return err
	}
}

// awaitWatchers waits for the watches of the four resources that are written.
func (m *mix) awaitWatchers() {
	for _, cache := range m.caches[:3*4] {
		noError(cache.get())
	}
}

func (m *mix) verifyList(n int) {
	acknowledged := map[string]int64{}
	for index := n % 4; index < len(m.objects); index += 4 {
		m.objects[index].Lock()
		acknowledged[mixKey(index)] = m.objects[index].revision
		m.objects[index].Unlock()
	}
	verifyList(m.client(n), mixPrefix(n%4), acknowledged)
}

// kubernetes sends the mix at one rate. A failed request or a wrong result ends the run. The option verify adds the checks that need
// requests of their own during the load.
func kubernetes(r run) []figure {
	m := startMix(r)
	defer m.Close()
	if r.has("verify") {
		defer m.holdLeases()()
		defer every(2*time.Second, m.verifyList)()
	}
	var result *mixResult
	total := m.measure(func() {
		result = m.send(r.number("rate"), func(*mixResult) bool { return true })
		if failure := result.failure.Load(); failure != nil {
			noError(*failure)
		}
		m.awaitWatchers()
		check(m.events.Load() == 3*m.updated.Load(), "%d events for %d updates on three members", m.events.Load(), m.updated.Load())
	})
	for n := range 4 {
		m.verifyList(n)
	}
	figures := []figure{{"CPU per member (s)", total.cpuSeconds}, {"peak memory per member (MiB)", total.peakMiB}}
	if *dataDir != "" {
		figures = append(figures, figure{"disk writes per member (MB)", total.writtenMB})
	}
	updates := result.updates.milliseconds
	return append(figures, figure{"median update (ms)", median(updates)}, figure{"p99 update (ms)", percentile(updates, 99)},
		figure{"median get (ms)", median(result.gets.milliseconds)}, figure{"median page (ms)", median(result.pages.milliseconds)})
}

// highestRate raises the rate by half until the cluster fails it, and then bisects.
func highestRate(first, bisections int, sustains func(rate int) bool) int {
	// A second try, so that one stall of the machine does not decide.
	passes := func(rate int) bool { return sustains(rate) || sustains(rate) }
	passed, failed := 0, first
	for passes(failed) {
		passed, failed = failed, failed*3/2
	}
	check(passed > 0, "the first rate is too high already: lower the option rate")
	for range bisections {
		if rate := int(math.Sqrt(float64(passed * failed))); passes(rate) {
			passed = rate
		} else {
			failed = rate
		}
	}
	return passed
}

// latencyAtRate names the figures of which the chart of latency against load is drawn.
const latencyAtRate = "p99 update at %d requests per second (ms)"

// capacity searches the highest rate of the mix at which the p99 of the updates stays under 250 ms.
func capacity(r run) (figures []figure) {
	m := startMix(r)
	defer m.Close()
	p99s, costs := map[int]float64{}, map[int][2]float64{}
	highest := highestRate(r.number("rate"), 3, func(rate int) bool {
		m.awaitWatchers()
		var result *mixResult
		tolerated, generator := int64(rate*r.number("seconds")*6/10/100), ownCPUSeconds()
		total := m.measure(func() { result = m.send(rate, func(sofar *mixResult) bool { return sofar.slow.Load() <= tolerated }) })
		p99s[rate] = percentile(result.updates.milliseconds, 99)
		costs[rate] = [2]float64{3 * total.cpuSeconds, ownCPUSeconds() - generator}
		progress("%d requests per second: p99 %.0f ms, CPU %.1f s", rate, p99s[rate], costs[rate])
		return result.slow.Load() <= tolerated && result.failure.Load() == nil
	})
	seconds := r.duration().Seconds()
	figures = []figure{{"requests per second", float64(highest)}, {"CPU of the members at that rate (cores)", costs[highest][0] / seconds},
		{"CPU of the load generator at that rate (cores)", costs[highest][1] / seconds}}
	for _, rate := range slices.Sorted(maps.Keys(p99s)) {
		figures = append(figures, figure{fmt.Sprintf(latencyAtRate, rate), p99s[rate]})
	}
	return figures
}

// leases searches the highest rate of node Lease updates.
func leases(r run) []figure {
	nodes := &nodeLeases{cluster: startCluster(r, 3)}
	defer nodes.Close()
	for _, m := range nodes.members {
		watch(m.client, leasePrefix, &nodes.events, r.watchOptions()...)
	}
	return []figure{{"Lease updates per second", float64(highestRate(r.number("rate"), 2, nodes.sustains))}}
}

const (
	podPrefix   = "/registry/pods/"
	leasePrefix = "/registry/leases/kube-node-lease/"
	leaseBytes  = 500
	leaseLimit  = 50 * time.Millisecond
)

func leaseKey(n int) string { return fmt.Sprint(leasePrefix, "node-", n) }

type nodeLeases struct {
	*cluster
	objects        []*slot
	events, writes atomic.Int64
	history        compactor
	next           int
}

// grow registers nodes, 100 per transaction.
func (l *nodeLeases) grow(nodes int) {
	for len(l.objects) < nodes {
		var puts []clientv3.Op
		for n := range 100 {
			puts = append(puts, clientv3.OpPut(leaseKey(len(l.objects)+n), noise[:leaseBytes]))
		}
		revision := must(l.members[0].client.Txn(background).Then(puts...).Commit()).Header.Revision
		for range puts {
			l.objects = append(l.objects, &slot{revision: revision})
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
			defer func() { noError(l.history.compact(client)) }()
		}
		index := (first + n) % (10 * rate)
		err := l.objects[index].update(client, write{key: leaseKey(index), bytes: leaseBytes})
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
