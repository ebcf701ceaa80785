package main

import (
	"context"
	"os"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"quorate/tests/harness"
)

const largeQuota = "--quota-backend-bytes=137438953472"

// crash restarts the member of the scenario restart after SIGKILL, and then lists keys, as an API server would.
func crash(r run) []figure {
	if filled[r.binaries] == nil {
		c := fill(r)
		c.limitVolumes()
		filled[r.binaries] = c
	}
	c := filled[r.binaries]
	m := c.members[0]
	concurrently(10, 1000, func(int) { must(m.client.Put(background, "key", noise[:256])) })
	m.Kill()
	figures := []figure{{"restart (s)", c.restart(m)}}
	read, start := m.readMB(), time.Now()
	for key, pages := "/registry/", 0; pages < min(120, r.number("megabytes")/5); pages++ {
		page := must(m.client.Get(background, key, clientv3.WithFromKey(), clientv3.WithLimit(500)))
		key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	figures = append(figures, figure{"first list of up to 600 MB (s)", time.Since(start).Seconds()}, figure{"read until ready (MB)", read},
		figure{"read for the list (MB)", m.readMB() - read})
	c.checkKeyCount(100 * r.number("megabytes"))
	return figures
}

// checkSpace refuses a scenario that would fill the disk.
func (r run) checkSpace(megabytes int) {
	var status unix.Statfs_t
	check(unix.Statfs(r.dir, &status) == nil, "%s is gone", r.dir)
	free := int(status.Bavail) * int(status.Bsize) / 1e6
	check(free >= megabytes, "this scenario needs %d MB in %s, which has %d", megabytes, r.dir, free)
}

// pods are objects of one size, which are updated in a scattered order.
type pods struct {
	objects []slot
	bytes   int
	updates atomic.Int64
}

func (c *cluster) loadPods() *pods {
	p := &pods{objects: make([]slot, 1000*c.number("megabytes")/c.number("kilobytes")), bytes: 1000 * c.number("kilobytes")}
	concurrently(32, len(p.objects), func(n int) {
		p.objects[n].revision = must(c.members[0].client.Put(background, podKey(n), podValue(p.bytes))).Header.Revision
	})
	return p
}

func (p *pods) update(client *clientv3.Client) error {
	n := int(p.updates.Add(1)) * 104_729 % len(p.objects)
	return p.objects[n].update(client, write{key: podKey(n), bytes: p.bytes})
}

// large has one member whose database exceeds its memory. As under Kubernetes, each compaction keeps the history since the one before.
func large(r run) []figure {
	rate, period := r.number("rate"), r.number("compact")
	r.checkSpace((r.number("megabytes")+2*rate*period*r.number("kilobytes")/1000)*6/5 + 2000)
	r.flags = []string{largeQuota}
	c := newCluster(r, 1)
	defer c.Close()
	m := c.members[0]
	c.confine(m)
	noError(m.limitMemory(r.number("memory") << 20))
	c.start()
	p := c.loadPods()
	concurrently(32, rate*period, func(int) { check(p.update(m.client) == nil, "an update failed") })
	revision := func() int64 { return must(m.client.Get(background, "compact_rev_key")).Header.Revision }
	var events, failed, waiting atomic.Int64
	watches := r.number("watches")
	for range watches {
		watch(c.connect(m), podPrefix, &events)
	}
	var compactions, reads, sizes []float64
	previous := revision()
	stop := every(time.Duration(period)*time.Second, func(n int) {
		if n == 0 {
			return
		}
		sizes = append(sizes, float64(must(m.client.Status(background, m.ClientURL)).DbSize)/1e6)
		current, read, start := revision(), m.readMB(), time.Now()
		must(m.client.Compact(background, previous, clientv3.WithCompactPhysical()))
		previous, compactions, reads = current, append(compactions, time.Since(start).Seconds()), append(reads, m.readMB()-read)
	})
	var updates latencies
	total := c.measure(func() {
		atRate(rate, r.duration(), func() bool { return true }, func(_ int, due time.Time) {
			defer updates.since(due)
			// Each holds its value, so a member that has stalled or was killed would exhaust the host's memory.
			check(waiting.Add(1) <= int64(60*rate), "a minute of updates is waiting: the member does not keep up")
			defer waiting.Add(-1)
			if p.update(m.client) != nil {
				failed.Add(1)
			}
		})
	})
	stop()
	check(len(compactions) > 0, "the run ended before its first compaction")
	await("all events", func() bool { return events.Load() >= int64(watches)*(int64(len(updates.milliseconds))-failed.Load()) })
	m.Kill()
	restart := c.restart(m)
	c.checkKeyCount(len(p.objects))
	return []figure{{"median update (ms)", median(updates.milliseconds)}, {"p99 update (ms)", percentile(updates.milliseconds, 99)},
		{"longest update (ms)", slices.Max(updates.milliseconds)}, {"failed updates", float64(failed.Load())},
		{"CPU (s)", total.cpuSeconds}, {"peak anonymous memory (MiB)", total.peakMiB}, {"largest database (MB)", slices.Max(sizes)},
		{"longest compaction (s)", slices.Max(compactions)},
		{"most read in a compaction (% of live)", 100 * slices.Max(reads) / float64(r.number("megabytes"))}, {"restart after SIGKILL (s)", restart}}
}

// metric adds up the series of this name.
func (m *member) metric(name string) float64 {
	return sumMetric(m.scrape(), name)
}

// scrape tries again after a timeout, so that a stalled member does not pass for one whose metrics are 0.
func (m *member) scrape() (text string) {
	m.Await("serves its metrics", func() (ok bool) {
		text, ok = harness.Get(m.MetricsURL + "/metrics")
		return ok
	})
	return text
}

func sumMetric(text, name string) float64 {
	return harness.SumSeries(text, name+"{") + harness.SumSeries(text, name+" ")
}

// replace gives a follower's place to an empty member behind a limited link, while the leader takes updates.
func replace(r run) []figure {
	r.checkSpace(4 * r.number("megabytes"))
	r.flags = []string{largeQuota}
	c := startCluster(r, 3)
	defer c.Close()
	p := c.loadPods()
	// Enough entries for a disk snapshot, without which the leader would send its whole Raft log instead.
	concurrently(100, 20_000, func(int) { must(c.members[0].client.Put(background, "key", "")) })
	leader, at := c.members[c.leader()], (c.leader()+1)%3
	old := c.members[at]
	id := must(old.client.Status(background, old.ClientURL)).Header.MemberId
	old.Kill()
	check(os.RemoveAll(old.DataDir) == nil, "cannot remove %s", old.DataDir)
	c.Members, c.Relays = slices.Delete(c.Members, at, at+1), true
	fresh := &member{Member: c.Add(old.Binary)}
	fresh.Name, fresh.DataDir, fresh.Flags = old.Name, old.DataDir, append(old.Flags, "--initial-cluster-state=existing")
	fresh.Relay.LimitTotal(r.number("link") * 1e6)
	swapForLearner(leader.client, id, fresh.PeerURL)

	replacing, done := context.WithCancel(background)
	var updates latencies
	start, took := time.Now(), make(chan float64, 1)
	fresh.Start()
	go func() {
		defer done()
		client := c.connect(fresh)
		await("catching up", func() bool {
			time.Sleep(100 * time.Millisecond)
			wanted := must(leader.client.Status(background, leader.ClientURL)).Header.Revision
			soon, cancel := context.WithTimeout(background, time.Second)
			defer cancel()
			response, err := client.Get(soon, "key", clientv3.WithSerializable())
			return err == nil && response.Header.Revision >= wanted-int64(r.number("rate"))
		})
		took <- time.Since(start).Seconds()
	}()
	atRate(r.number("rate"), time.Hour, func() bool { return replacing.Err() == nil }, func(_ int, due time.Time) {
		defer updates.since(due)
		err := p.update(leader.client)
		check(err == nil, "an update failed: %v", err)
	})
	return []figure{{"replacement (s)", <-took}, {"snapshots", fresh.metric("etcd_network_snapshot_receive_success")},
		{"received (MB)", fresh.metric("etcd_network_peer_received_bytes_total") / 1e6}, {"p99 update (ms)", percentile(updates.milliseconds, 99)}}
}
