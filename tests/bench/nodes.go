package main

import (
	"os"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// nodes runs the load of a Kubernetes cluster of this many nodes. One API server restarts meanwhile, and lists everything.
func nodes(r run) []figure {
	t := newTraffic(r)
	defer t.Close()
	defer t.logProgress()()
	// It falls by one for each Event that expires.
	countEvents := func() int64 {
		return must(t.admin.Get(background, eventPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count - t.writtenEvents.Load()
	}
	term, events, steady := t.term(), countEvents(), t.server(0)
	meter := t.startMeter()
	var restart span
	var read listing
	var hasStarted bool
	t.run(func() {
		t.sleepUntil(40)
		// The load balancer drops it first, but not during a compaction, so that the effects of the two can be told apart.
		t.compacting.Lock()
		s := t.servers[2].Swap(nil)
		t.compacting.Unlock()
		time.Sleep(time.Second)
		s.stop()
		restart.from = time.Now()
		read, hasStarted = t.startAPIServer(2)
		restart.to = time.Now()
	})
	resources := meter.stop()

	figures := append(t.outcome(),
		figure{"p99 get (ms)", percentile(t.reads.between(t.start, time.Now()), 99)},
		figure{"p99 wait for the watch cache (ms)", percentile(t.cacheReads.between(t.start, time.Now()), 99)},
		figure{"p99 delay in the load generator (ms)", percentile(t.delays.between(t.start, time.Now()), 99)},
		figure{"expired Events", float64(events - countEvents())},
		figure{"elections", float64(t.term() - term)})
	if hasStarted {
		figures = append(figures, figure{"start of an API server (s)", restart.to.Sub(restart.from).Seconds()})
		if r.has("disk") {
			figures = append(figures, figure{"its objects at the volume's bandwidth (s)", float64(read.bytes) / 1e6 / float64(r.number("disk"))},
				figure{"its objects at one request to the volume each (s)", float64(read.objects) / float64(r.number("iops"))})
		}
	}
	figures = append(figures, t.phases(restart, &meter.idle)...)
	if t.failedWrites.Load()+t.failedOthers.Load() == 0 {
		for _, cache := range steady.caches {
			check(cache.get() == nil, "the watch of %s has ended", cache.prefix)
		}
		extra := steady.events.Load() - t.watchedWrites.Load()
		check(0 <= extra && extra <= t.abandoned.Load(), "%d events for %d writes", steady.events.Load(), t.watchedWrites.Load())
	}
	t.verify(t.admin)
	if r.isOurs() {
		figures = append(figures, figure{"step asides", t.sumMetric("quorate_step_asides_total")},
			figure{"leadership transfers", t.sumMetric("quorate_leader_transfers_total")})
	}
	return append(figures, resources...)
}

func (t *traffic) term() uint64 { return must(t.admin.Get(background, "term")).Header.RaftTerm }

func (c *cluster) sumMetric(name string) (sum float64) {
	for _, m := range c.members {
		sum += m.metric(name)
	}
	return sum
}

// outages kills the leader under the same load, and later replaces a follower. Each API server stops with its member, and lists
// everything when that is back. Quorate has a continuous backup to a directory throughout.
//
// With the option away, there is no backup, and the only incident is that a follower is killed and stays down for so long.
func outages(r run) []figure {
	check(r.number("members") == apiServers, "this scenario needs three members")
	hasBackup := r.isOurs() && !r.has("away")
	if hasBackup {
		r.flags = []string{"--backup-to=" + r.backupTarget()}
	}
	t := newTraffic(r)
	defer t.Close()
	// Loading is faster than any backup.
	await("the backup", func() bool { return t.sumMetric("quorate_backup_behind_seconds") < 1 })
	defer t.logProgress()()
	var lags []float64
	// A member is not killed while it is scraped.
	var scraping sync.Mutex
	stopLags := every(time.Second, func(int) {
		scraping.Lock()
		defer scraping.Unlock()
		for n, m := range t.members {
			// A member that is catching up knows too little of the others' backup.
			if hasBackup && t.servers[n].Load() != nil {
				lags = append(lags, m.metric("quorate_backup_behind_seconds"))
			}
		}
	})
	var figures []figure
	// incident kills a member, and reports on the writes until the member is ready again.
	incident := func(name string, n int, restart func(m *member)) {
		progress("%s", name)
		m, start, failed := t.members[n], time.Now(), t.failedWrites.Load()
		scraping.Lock()
		s := t.servers[n].Swap(nil)
		scraping.Unlock()
		check(s != nil, "the API server of %s has not recovered from the last incident", m.Name)
		s.stopped.Store(true)
		m.wasKilled.Store(true)
		m.Kill()
		s.stop()
		m.client.Close()
		restart(m)
		m.AwaitReady()
		end := time.Now()
		m.client = t.connect(m)
		t.startAPIServer(n)
		writes := t.writes.between(start, end)
		figures = append(figures, figure{name + ": until the member is ready (s)", end.Sub(start).Seconds()},
			figure{name + ": p99 write (ms)", percentile(writes, 99)}, figure{name + ": longest write (ms)", percentile(writes, 100)},
			figure{name + ": failed writes", float64(t.failedWrites.Load() - failed)},
			figure{name + ": snapshots", m.metric("etcd_network_snapshot_receive_success")})
	}
	t.run(func() {
		t.sleepUntil(20)
		if r.has("away") {
			incident("absent follower", (t.leader()+1)%apiServers, func(m *member) {
				time.Sleep(r.seconds("away"))
				m.Start()
			})
			return
		}
		incident("killed leader", t.leader(), func(m *member) {
			// As long as systemd waits.
			time.Sleep(5 * time.Second)
			m.Start()
		})
		t.sleepUntil(50)
		follower := (t.leader() + 1) % apiServers
		id := must(t.admin.Status(background, t.members[follower].ClientURL)).Header.MemberId
		incident("replacement", follower, func(m *member) { replaceMember(m, id, t.members[(follower+1)%apiServers].client) })
	})
	stopLags()
	t.verify(t.admin)
	figures = append(t.outcome(), figures...)
	if hasBackup {
		figures = append(figures, figure{"longest lag of the backup (s)", slices.Max(lags)})
	}
	return figures
}

// replaceMember starts a stopped member again with an empty directory and a new ID, as a learner, and promotes it.
func replaceMember(m *member, id uint64, other *clientv3.Client) {
	check(os.RemoveAll(m.DataDir) == nil, "cannot remove %s", m.DataDir)
	id = swapForLearner(other, id, m.PeerURL)
	m.Flags = append(m.Flags, "--initial-cluster-state=existing")
	m.Start()
	await("the promotion", func() bool {
		time.Sleep(time.Second)
		_, err := other.MemberPromote(background, id)
		return err == nil
	})
}
