package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The growth scenarios each vary one dimension. Run at scales of 1, 10 and 100, they show costs that grow faster than the work.
var growthScenarios = []struct {
	name          string
	members, size int
	measure       func(c *cluster, size int) []figure
}{
	{"watch-past", 1, 1000, func(c *cluster, size int) []figure { return watchPast(c, 1, size) }},
	{"watch-past-streams", 1, 10, func(c *cluster, size int) []figure { return watchPast(c, size, 1) }},
	{"watchers-leave", 1, 1000, func(c *cluster, size int) []figure { return endWatchers(c, size, false) }},
	{"watchers-cancel", 1, 1000, func(c *cluster, size int) []figure { return endWatchers(c, size, true) }},
	{"compact", 1, 10_000, compactRevisions},
	{"emptied", 1, 10_000, deleteAll},
	{"bulk", 1, 10_000, bulkLoad},
	{"defrag-half", 1, 10_000, defragmentHalf},
	{"lease-of-keys", 1, 1000, func(c *cluster, size int) []figure { return revokeLeases(c, 1, size) }},
	{"leases", 1, 1000, func(c *cluster, size int) []figure { return revokeLeases(c, size, 1) }},
	{"expiry", 1, 10_000, expireTogether},
	{"keys", 1, 100_000, func(c *cluster, size int) []figure { return largeStore(c, size, valueBytes) }},
	{"megabytes", 1, 100, func(c *cluster, size int) []figure { return largeStore(c, 100*size, 10_000) }},
	{"catch-up", 3, 10_000, catchUp},
}

const valueBytes = 256

func init() {
	for _, g := range growthScenarios {
		defaults := map[string]string{"size": strconv.Itoa(g.size), "scale": "1", "seconds": "3", "settle": "60", "events": "100000"}
		scenarios["growth/"+g.name] = scenario{defaults: defaults, measure: func(r run) []figure {
			r.flags = []string{largeQuota}
			c := startCluster(r, g.members)
			defer c.Close()
			return g.measure(c, max(1, int(float64(r.number("size"))*must(strconv.ParseFloat(r.options["scale"], 64)))))
		}}
	}
}

func podKey(n int) string { return fmt.Sprintf("/registry/pods/namespace-%03d/object-%08d", n%1000, n) }

// inBatches applies the operations in transactions, because loading is not what the scenarios measure.
func (c *cluster) inBatches(count, batch int, operation func(n int) clientv3.Op) {
	concurrently(50, (count+batch-1)/batch, func(job int) {
		var operations []clientv3.Op
		for n := job * batch; n < min(count, (job+1)*batch); n++ {
			operations = append(operations, operation(n))
		}
		must(c.members[0].client.Txn(background).Then(operations...).Commit())
	})
}

func (c *cluster) putPods(count, bytes int) {
	c.inBatches(count, 100, func(n int) clientv3.Op { return clientv3.OpPut(podKey(n), noise[:bytes]) })
}

func (c *cluster) checkKeyCount(want int) {
	count := must(c.members[0].client.Get(background, "/registry/", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count
	check(count == int64(want), "%d keys are left, not %d", count, want)
}

func (c *cluster) compactAll() {
	client := c.members[0].client
	must(client.Compact(background, must(client.Put(background, "last", "")).Header.Revision, clientv3.WithCompactPhysical()))
}

// timeJob measures a job of this many items on a single member.
func (c *cluster) timeJob(items int, job func()) []figure {
	m := c.members[0]
	before, start := m.cpuSeconds(), time.Now()
	job()
	return []figure{{"duration (ms)", time.Since(start).Seconds() * 1e3}, {"CPU per item (µs)", (m.cpuSeconds() - before) * 1e6 / float64(items)},
		{"memory (MiB)", m.anonymousMiB()}, {"peak resident set (MiB)", statusMiB(m.PID(), "VmHWM")}}
}

// timeJobWithPuts also shows how long the job blocks another client's writes.
func (c *cluster) timeJobWithPuts(items int, job func()) []figure {
	var puts latencies
	client := c.connect(c.members[0])
	must(client.Get(background, "concurrent"))
	stop := every(0, func(int) {
		defer puts.since(time.Now())
		// A stall can outlast the request timeout.
		await("a put succeeds", func() bool { _, err := client.Put(background, "concurrent", noise[:valueBytes]); return err == nil })
	})
	figures := c.timeJob(items, job)
	stop()
	return append(figures, figure{"longest put (ms)", slices.Max(puts.milliseconds)})
}

// settledMiB gives the allocator time to return memory to the kernel.
func (c *cluster) settledMiB() float64 {
	time.Sleep(time.Duration(c.number("settle")) * time.Second)
	return c.members[0].anonymousMiB()
}

// compactRevisions compacts this many revisions, ten per key.
func compactRevisions(c *cluster, size int) []figure {
	for range 10 {
		c.putPods(size/10, valueBytes)
	}
	return c.timeJob(size, c.compactAll)
}

// deleteAll writes, deletes and compacts this many keys, and shows how much memory stays allocated.
func deleteAll(c *cluster, size int) []figure {
	figures := c.timeJob(size, func() {
		c.putPods(size, valueBytes)
		// A tenth at a time, because etcd times out on a million keys.
		for digit := range 10 {
			must(c.members[0].client.Delete(background, fmt.Sprint("/registry/pods/namespace-", digit), clientv3.WithPrefix()))
		}
		c.compactAll()
	})
	c.checkKeyCount(0)
	return append(figures, figure{"settled memory (MiB)", c.settledMiB()})
}

// bulkLoad compares the memory after a bulk load with what the same keys need after a restart.
func bulkLoad(c *cluster, size int) []figure {
	figures := append(c.timeJob(size, func() { c.putPods(size, valueBytes) }), figure{"settled memory (MiB)", c.settledMiB()})
	c.members[0].Kill()
	c.restart(c.members[0])
	figures = append(figures, figure{"memory after a restart (MiB)", c.settledMiB()})
	c.checkKeyCount(size)
	return figures
}

// defragmentHalf deletes every second key first, which leaves every page half empty.
func defragmentHalf(c *cluster, size int) []figure {
	m := c.members[0]
	c.putPods(size, valueBytes)
	c.inBatches(size/2, 100, func(n int) clientv3.Op { return clientv3.OpDelete(podKey(2 * n)) })
	c.compactAll()
	figures := c.timeJobWithPuts(size, func() { must(m.client.Defragment(background, m.ClientURL)) })
	c.checkKeyCount(size - size/2)
	return append(figures, figure{"database (MB)", float64(must(os.Stat(filepath.Join(m.DataDir, "member/snap/db"))).Size()) / 1e6})
}

// revokeLeases revokes the leases one at a time.
func revokeLeases(c *cluster, leases, keysPerLease int) []figure {
	client, ids := c.members[0].client, make([]clientv3.LeaseID, leases)
	concurrently(50, leases, func(n int) { ids[n] = must(client.Grant(background, 36_000)).ID })
	c.inBatches(leases*keysPerLease, 100, func(n int) clientv3.Op {
		return clientv3.OpPut(podKey(n), noise[:valueBytes], clientv3.WithLease(ids[n%leases]))
	})
	figures := c.timeJobWithPuts(leases*keysPerLease, func() {
		for _, id := range ids {
			must(client.Revoke(background, id))
		}
	})
	c.checkKeyCount(0)
	return figures
}

// expireTogether attaches keys to leases as the API server attaches Events, and lets all expire at once. That happens one TTL after
// an election, because a new leader starts every TTL again.
func expireTogether(c *cluster, keys int) []figure {
	ttl := min(10, c.number("settle")+1)
	client, ids := c.members[0].client, make([]clientv3.LeaseID, (keys+eventsPerLease-1)/eventsPerLease)
	concurrently(50, len(ids), func(n int) { ids[n] = must(client.Grant(background, int64(ttl))).ID })
	stopRenewals := every(500*time.Millisecond, func(int) { renew(client, ids) })
	added := c.timeJobWithPuts(keys, func() {
		// Few at a time, so that the other client's puts wait for stalls and not for these.
		concurrently(4, keys/100, func(batch int) {
			var puts []clientv3.Op
			for n := 100 * batch; n < 100*batch+100; n++ {
				puts = append(puts, clientv3.OpPut(podKey(n), noise[:valueBytes], clientv3.WithLease(ids[n/eventsPerLease])))
			}
			must(client.Txn(background).Then(puts...).Commit())
		})
	})
	stopRenewals()
	renew(client, ids)
	time.Sleep(time.Duration(ttl) * time.Second)
	figures := c.timeJobWithPuts(keys, func() {
		await("all leases have expired", func() bool { return len(must(client.Leases(background)).Leases) == 0 })
	})
	c.checkKeyCount(0)
	return append(figures, figure{"longest put while the keys are added (ms)", added[len(added)-1].value})
}

// largeStore measures startup, and the requests of a single client, whose latency should not depend on the size of the store.
func largeStore(c *cluster, keys, bytes int) []figure {
	m := c.members[0]
	c.putPods(keys, bytes)
	figures := []figure{{"restart (s)", c.restart(m)}}
	figures = append(figures, figure{"memory (MiB)", m.anonymousMiB()})
	timed := func(request func(key string)) []float64 {
		var requests latencies
		for n, begin := 0, time.Now(); time.Since(begin) < c.duration(); n++ {
			start := time.Now()
			request(podKey(n * 104_729 % keys))
			requests.since(start)
		}
		return requests.milliseconds
	}
	gets := timed(func(key string) { check(len(must(m.client.Get(background, key)).Kvs) == 1, "%s is missing", key) })
	puts := timed(func(key string) { must(m.client.Put(background, key, noise[:valueBytes])) })
	pages := timed(func(key string) { must(m.client.Get(background, key, clientv3.WithFromKey(), clientv3.WithLimit(500))) })
	c.checkKeyCount(keys)
	return append(figures, figure{"median get (ms)", median(gets)}, figure{"median put (ms)", median(puts)},
		figure{"p99 put (ms)", percentile(puts, 99)}, figure{"median page (ms)", median(pages)})
}

// catchUp restarts a follower that missed this many Raft entries, under 1,000 puts per second.
func catchUp(c *cluster, size int) []figure {
	leader := c.leader()
	follower := c.members[(leader+1)%3]
	put := func(n int) { must(c.members[(leader+n%2*2)%3].client.Put(background, podKey(n), noise[:valueBytes])) }
	follower.Kill()
	concurrently(500, size, put)
	paced := func(duration time.Duration, proceed func() bool) []float64 {
		var puts latencies
		atRate(1000, duration, proceed, func(n int, due time.Time) {
			put(n % size)
			puts.since(due)
		})
		return puts.milliseconds
	}
	before := paced(c.duration(), func() bool { return true })
	// Readiness needs a linearizable read, so the follower has applied the backlog by then.
	seconds := make(chan float64, 1)
	go func() { seconds <- c.restart(follower) }()
	during := paced(time.Hour, func() bool { return len(seconds) == 0 })
	c.checkKeyCount(size)
	return []figure{{"catch-up (s)", <-seconds}, {"p99 put before (ms)", percentile(before, 99)}, {"p99 put (ms)", percentile(during, 99)},
		{"longest put (ms)", slices.Max(during)}, {"follower's peak resident set (MiB)", statusMiB(follower.PID(), "VmHWM")}}
}
