package main

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	apiServers     = 3
	requestTimeout = 30 * time.Second
	startTimeout   = 5 * time.Minute
	// API servers reject what exceeds their queues. Without a limit, a store that cannot keep up would exhaust the memory.
	maxInFlight = 10_000
	// Each is renewed throughout, as the lease of a lock or of a leader election would be.
	keptLeases = 10
	// Both servers delete old WAL segments this often.
	purgeInterval = 30 * time.Second
)

// A traffic sends a workload through three imitated API servers, at its rate, whether or not the store keeps up.
type traffic struct {
	*cluster
	*workload
	// An entry is nil while that API server is not ready.
	servers [apiServers]atomic.Pointer[apiServer]
	// It has all endpoints.
	admin   *clientv3.Client
	period  time.Duration
	history compactor
	// It is held during each compaction.
	compacting  sync.Mutex
	compactions []span

	start time.Time
	// Latencies count from when a request was due, also until a failure. Requests beyond maxInFlight fail without one.
	writes, reads, cacheReads timeline
	// The time until the load generator began each request.
	delays   timeline
	inFlight atomic.Int64
	// Acknowledged writes that the API servers watch, acknowledged Events, and the bytes of both.
	watchedWrites, writtenEvents, writtenBytes atomic.Int64
	failedWrites, failedOthers                 atomic.Int64
	// Requests that failed because their own API server was stopped. They count for nothing else.
	abandoned  atomic.Int64
	lostLeases atomic.Int64
	// Starts of API servers that failed or timed out, and their lists that fell back to pages.
	failedStarts, pagedLists int
}

// newTraffic starts a cluster, and brings it to the state of one that has run for hours: shortly before a compaction, it holds
// nearly two periods of history.
func newTraffic(r run) *traffic {
	nodes, churn := r.number("nodes"), (11*r.number("nodes")+999)/1000
	if r.has("churn") {
		churn = r.number("churn")
	}
	check(nodes >= 10 && nodes%10 == 0 && churn*writesPerPod <= nodes, "nodes must be a multiple of 10, and seven times the churn")
	t := &traffic{workload: newWorkload(nodes, churn, r.number("bytes"), r.seconds("ttl")), period: r.seconds("compact")}
	values := len(t.pods.slots) + int(2*(t.pods.rate+t.owners.rate)*t.period.Seconds())
	megabytes := 3000 + values*r.number("bytes")*13/10/1e6
	if !r.has("disk") {
		r.checkSpace(r.number("members") * megabytes)
	}
	r.flags = append(r.flags, largeQuota)
	if r.has("catch-up") {
		r.flags = append(r.flags, "--snapshot-catchup-entries="+r.options["catch-up"])
	}
	t.cluster = newCluster(r, r.number("members"))
	if r.has("disk") {
		t.mountVolumes(megabytes)
		hasBlankValues = true
		t.Cleanup(func() { hasBlankValues = false })
	}
	var endpoints []string
	for _, m := range t.members {
		endpoints = append(endpoints, m.ClientURL)
		if r.has("cache") || r.has("memory") {
			t.confine(m)
		}
		if r.has("cores") {
			m.pin(r.number("cores"))
		}
	}
	t.cluster.start()
	t.admin = must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: t.ClientTLS, Logger: zap.NewNop()}))
	t.Cleanup(func() { t.admin.Close() })
	// The load generator shares the cores, and its garbage is mostly large values.
	previous := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(previous) })

	client := t.members[t.leader()].client
	t.create(client)
	progress("created the objects")
	t.age(client, t.period)
	noError(t.history.compact(client))
	t.age(client, t.period-t.firstCompaction())
	t.createEvents(client)
	progress("wrote the history")
	if !r.has("disk") {
		// With the mount option discard, deleting the loading's WAL segments stalls the disk that all members share.
		time.Sleep(purgeInterval + time.Second)
	}
	t.applyLimits()
	for n := range t.servers {
		s := t.newAPIServer(t.memberOf(n))
		for _, prefix := range cachedPrefixes {
			s.follow(prefix, must(s.clients[prefix].Get(background, prefix)).Header.Revision, t.watchOptions())
		}
		t.servers[n].Store(s)
	}
	return t
}

// applyLimits follows the loading, which is faster and takes more memory than any real load.
func (t *traffic) applyLimits() {
	if t.has("memory") {
		// Enough entries for a disk snapshot, without which etcd would read the loading's large entries into memory again.
		concurrently(100, 20_000, func(int) { must(t.admin.Put(background, "key", "")) })
	}
	for _, m := range t.members {
		if t.has("cache") {
			t.limitCache(m, t.number("cache"))
		}
		if t.has("memory") {
			// A member sizes itself at startup.
			m.Stop()
			await("the page cache has shrunk", func() bool { return m.limitMemory(t.number("memory")<<20) == nil })
			t.restart(m)
		}
	}
	if t.has("disk") {
		t.limitVolumes()
	}
}

func (t *traffic) firstCompaction() time.Duration { return (t.period / 10).Round(time.Second) }

func (t *traffic) memberOf(server int) *member { return t.members[server%len(t.members)] }

// server imitates a load balancer.
func (t *traffic) server(n int) *apiServer {
	for ; ; n++ {
		if s := t.servers[n%apiServers].Load(); s != nil {
			return s
		}
	}
}

// run sends the load for the run's duration, and at least until the incidents and the last compaction have ended.
func (t *traffic) run(incidents func()) {
	running, end := context.WithCancel(background)
	defer end()
	var sources sync.WaitGroup
	source := func(rate float64, took *timeline, failed *atomic.Int64, request func(context.Context, *apiServer, int) error) {
		sources.Go(func() {
			atRate(rate*float64(t.number("pace"))/100, 24*time.Hour, func() bool { return running.Err() == nil }, func(n int, due time.Time) {
				defer t.inFlight.Add(-1)
				if t.inFlight.Add(1) > maxInFlight {
					failed.Add(1)
					return
				}
				t.delays.since(due)
				ctx, cancel := context.WithTimeout(background, requestTimeout)
				defer cancel()
				s := t.server(n)
				err := request(ctx, s, n)
				if err != nil && s.stopped.Load() {
					t.abandoned.Add(1)
					return
				}
				took.since(due)
				if err != nil && failed.Add(1) <= 10 {
					progress("a request failed: %v", err)
				}
			})
		})
	}
	t.keepLeases(running)
	t.start = time.Now()
	for _, r := range t.resources() {
		source(r.rate, &t.writes, &t.failedWrites, func(ctx context.Context, s *apiServer, n int) error { return t.write(ctx, s, r, n) })
	}
	source(float64(t.events.rate), &t.writes, &t.failedWrites, t.writeEvent)
	source(float64(t.churn*readsPerPod), &t.reads, &t.failedOthers, func(ctx context.Context, s *apiServer, n int) error {
		index := t.pods.pick(t.pods.aged + n*writesPerPod/readsPerPod)
		_, err := s.clients[podPrefix].Get(ctx, t.pods.nextWrite(index).key)
		return err
	})
	source(apiServers, &t.cacheReads, &t.failedOthers, func(_ context.Context, s *apiServer, _ int) error { return s.caches[podPrefix].get() })
	// Each API server counts each resource once a minute.
	counted := append([]string{eventPrefix}, cachedPrefixes...)
	source(float64(apiServers*len(counted))/60, &t.reads, &t.failedOthers, func(ctx context.Context, s *apiServer, n int) error {
		prefix := counted[n%len(counted)]
		_, err := s.clients[prefix].Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err
	})
	sources.Go(func() { t.compactRegularly(running) })
	incidents()
	time.Sleep(time.Until(t.start.Add(t.duration())))
	t.compacting.Lock()
	end()
	t.compacting.Unlock()
	sources.Wait()
}

func (t *traffic) write(ctx context.Context, s *apiServer, r *resource, n int) error {
	index := r.pick(r.aged + n)
	slot := &r.slots[index]
	slot.Lock()
	defer slot.Unlock()
	w := r.nextWrite(index)
	err := slot.send(ctx, s.clients[r.prefix], w)
	if err == nil {
		t.watchedWrites.Add(1)
		t.writtenBytes.Add(int64(len(w.key) + w.bytes))
	}
	return err
}

func (t *traffic) writeEvent(ctx context.Context, s *apiServer, _ int) error {
	client := s.clients[eventPrefix]
	w, err := t.events.next(ctx, client, t.events.ttl)
	if err == nil {
		err = new(slot).send(ctx, client, w)
	}
	if err == nil {
		t.writtenEvents.Add(1)
		t.writtenBytes.Add(int64(len(w.key) + w.bytes))
	}
	return err
}

func (t *traffic) keepLeases(running context.Context) {
	for range keptLeases {
		renewals := must(t.admin.KeepAlive(running, must(t.admin.Grant(background, 10)).ID))
		go func() {
			for range renewals {
			}
			if running.Err() == nil {
				t.lostLeases.Add(1)
			}
		}()
	}
}

// startAPIServer returns when its caches are filled, or it has failed.
func (t *traffic) startAPIServer(n int) (read listing, ok bool) {
	start := time.Now()
	s := t.newAPIServer(t.memberOf(n))
	// On an overloaded store, its watches may never catch up, and the run would not end.
	defer time.AfterFunc(startTimeout, s.stop).Stop()
	read, err := s.fillCaches(t.watchOptions())
	t.pagedLists += read.pagedLists
	if err != nil {
		progress("an API server failed to start: %v", err)
		t.failedStarts++
		s.stop()
	} else {
		t.servers[n].Store(s)
		progress("an API server is ready after %.1f s", time.Since(start).Seconds())
	}
	return read, err == nil
}

// sleepUntil waits until this share of the run has passed.
func (t *traffic) sleepUntil(percent time.Duration) {
	time.Sleep(time.Until(t.start.Add(t.duration() * percent / 100)))
}

// outcome describes what the clients saw.
func (t *traffic) outcome() []figure {
	all, seconds := t.writes.between(t.start, time.Now()), t.writes.last().Sub(t.start).Seconds()
	return []figure{
		{"writes per second", float64(t.watchedWrites.Load()+t.writtenEvents.Load()) / seconds}, {"written (MB/s)", float64(t.writtenBytes.Load()) / 1e6 / seconds},
		{"failed writes", float64(t.failedWrites.Load())}, {"other failed requests", float64(t.failedOthers.Load())},
		{"failed starts of an API server", float64(t.failedStarts)}, {"lists in pages, for lack of RangeStream", float64(t.pagedLists)},
		{"lost leases", float64(t.lostLeases.Load())},
		{"median write (ms)", median(all)}, {"p99 write (ms)", percentile(all, 99)}, {"longest write (ms)", percentile(all, 100)},
	}
}

// logProgress prints a line every 10 s with -verbose.
func (t *traffic) logProgress() (stop func()) {
	from := time.Now()
	return every(10*time.Second, func(int) {
		// Those that were due later may still be in flight.
		to := time.Now().Add(-3 * time.Second)
		if writes := t.writes.between(from, to); *verbose && len(writes) > 0 {
			line := fmt.Sprintf("%5.0f s: %d writes, median %.1f, p99 %.1f, longest %.0f ms; longest delay of the generator %.0f ms",
				to.Sub(t.start).Seconds(), len(writes), median(writes), percentile(writes, 99), percentile(writes, 100), percentile(t.delays.between(from, to), 100))
			progress("%s", line)
		}
		from = to
	})
}
