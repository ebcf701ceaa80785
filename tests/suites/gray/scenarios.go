package main

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

const (
	stepAsides = "quorate_step_asides_total"
	transfers  = "quorate_leader_transfers_total"
	// The time in which a slow leader must be replaced, or the leader be back in its zone.
	settleTimeout = 45 * time.Second
)

// fault reports the requests that fail early and late in a fault. Meanwhile a client with only the faulty endpoint keeps trying
// linearizable reads, and its serializable ones must work.
func fault(f harness.GrayFault) scenario {
	return func(c *cluster) (string, bool) {
		c.Start()
		leader, client := c.leader(), c.connect(c.Members...)
		faulty := c.Members[f.Target(c.Cluster, leader)]
		single := c.connect(faulty)
		// Until the client has connected to all members, it would put every stream on the first.
		time.Sleep(500 * time.Millisecond)
		watches, lostLeases := startWatches(client, 2*len(c.Members)), startLeases(client, len(c.Members))
		all, revision := startMixed(client, 60)
		local := startLoad(10, func(ctx context.Context, n int) error {
			if n%5 == 0 {
				_, _ = single.Get(ctx, "k0")
				return nil
			}
			_, err := single.Get(ctx, "k0", clientv3.WithSerializable())
			return err
		})
		time.Sleep(time.Second)
		began, heal := time.Now(), c.network.Inject(f, c.Cluster, leader)
		time.Sleep(*grace + *duration)
		stop(all, local)
		stale, lost, now := behind(watches, revision.Load()), lostLeases.Load(), time.Now()
		whole, late, reads := all.between(began, now), all.between(began.Add(*grace), now), local.between(began, now)
		heal()
		c.AwaitReady()
		result := fmt.Sprintf("late: %d of %d failed, longest %v; early: %d failed, the last at %v; %d watches behind, %d leases lost; "+
			"single endpoint: %d local reads failed; %d transfers; ready %v after healing", late.failed, late.count, late.longest,
			whole.failed-late.failed, whole.lastFailure, stale, lost, reads.failed, c.total(transfers), time.Since(now).Round(time.Second))
		if late.failed > 0 {
			result += fmt.Sprint("; ", late.lastError)
		}
		return result, late.failed+stale+int(lost)+reads.failed == 0
	}
}

// slow gives the member at this offset from the leader a 100 ms fsync, and all others one of 2 ms. It must not lead in the end, and
// stays ready and keeps its clients.
func slow(offset int) scenario {
	return func(c *cluster) (string, bool) {
		for _, m := range c.Members {
			m.DelaySyncs(2 * time.Millisecond)
		}
		c.Start()
		sick := c.Members[(c.leader()+offset)%len(c.Members)]
		all, _ := startMixed(c.connect(c.Members...), 60)
		single, _ := startMixed(c.connect(sick), 4)
		const window = 5 * time.Second
		time.Sleep(window)
		began := time.Now()
		sick.DelaySyncs(100 * time.Millisecond)
		time.Sleep(settleTimeout + window)
		stop(all, single)
		p90 := func(after time.Duration) time.Duration {
			return all.between(began.Add(after), began.Add(after+window)).p90
		}
		whole, alone, leads := all.between(began, time.Now()), single.between(began, time.Now()), metric(sick, "etcd_server_is_leader") == 1
		c.AwaitReady()
		return fmt.Sprintf("p90 %v before, %v at first, %v at the end; %d failed; it leads: %v; single endpoint: %d failed, longest %v",
			p90(-window), p90(0), p90(settleTimeout), whole.failed, leads, alone.failed, alone.longest), whole.failed+alone.failed == 0 && !leads
	}
}

// calm runs a condition that all members share, in which none may act.
func calm(begin func(*cluster)) scenario {
	return func(c *cluster) (string, bool) {
		for _, m := range c.Members {
			m.Flags = []string{"--auto-compaction-mode=periodic", "--auto-compaction-retention=5s", "--quota-backend-bytes=8000000000"}
		}
		c.Start()
		began := time.Now()
		all, _ := startMixed(c.connect(c.Members...), 60)
		begin(c)
		time.Sleep(*duration)
		stop(all)
		whole, shed, moved := all.between(began, time.Now()), c.total(stepAsides), c.total(transfers)
		return fmt.Sprintf("%d members stepped aside, %d transfers, %d leader changes seen; %d of %d failed, p90 %v; revision %d", shed, moved,
			c.total("etcd_server_leader_changes_seen_total")-len(c.Members), whole.failed, whole.count, whole.p90,
			int(metric(c.Members[0], "etcd_debugging_mvcc_current_revision"))), shed+moved == 0
	}
}

func saturateCPU(c *cluster) {
	for range 2 * runtime.NumCPU() {
		c.Spawn("spinner", "sh", "-c", "while :; do :; done")
	}
}

func flood(c *cluster) {
	client, value := c.connect(c.Members...), strings.Repeat("x", *valueBytes)
	for writer := range 500 {
		go func() {
			for client.Ctx().Err() == nil {
				_, _ = client.Put(client.Ctx(), fmt.Sprint("flood", writer), value)
			}
		}()
	}
}

func impairAll(path harness.Path) func(*cluster) {
	return func(c *cluster) { c.network.Set(path, func(int, int) bool { return true }) }
}

// flap cuts the link between whichever member leads and a follower, for 5 s in every 10.
func flap(c *cluster) (string, bool) {
	c.Start()
	began := time.Now()
	all, _ := startMixed(c.connect(c.Members...), 60)
	var times []time.Duration
	for time.Since(began) < *duration {
		heal := c.network.Inject(harness.FindGrayFault("link"), c.Cluster, c.leader())
		for step := range 100 {
			if time.Sleep(100 * time.Millisecond); step == 49 {
				heal()
			}
			if step%5 == 0 && c.total(transfers) > len(times) {
				times = append(times, time.Since(began).Round(time.Second))
			}
		}
	}
	stop(all)
	ok, whole := true, all.between(began, time.Now())
	for n := 1; n < len(times); n++ {
		// Each time is known to a second.
		ok = ok && times[n]-times[n-1] >= time.Minute-time.Second
	}
	return fmt.Sprintf("transfers at %v; %d of %d failed", times, whole.failed, whole.count), ok
}

// zones loses and restores the preferred zone of a 2+2+1 layout, whose arbiter is 40 ms away.
func zones(c *cluster) (string, bool) {
	check(len(c.Members) == 5, "zones needs five members")
	for index, m := range c.Members {
		// etcd ignores these variables.
		m.Env = []string{"ETCD_ZONE=" + "aabbc"[index:index+1], fmt.Sprint("ETCD_LEADER_PRIORITY=", []int{100, 100, 50, 50, 0}[index])}
	}
	c.network.Set(harness.Path{Delay: 20 * time.Millisecond}, func(from, to int) bool { return from == 4 || to == 4 })
	c.Start()
	// etcd has no priorities, and would never get there.
	timeToZoneA := func(limit time.Duration) time.Duration {
		start := time.Now()
		for time.Since(start) < limit && c.leader() >= 2 {
			time.Sleep(200 * time.Millisecond)
		}
		return time.Since(start).Round(time.Second)
	}
	first := timeToZoneA(settleTimeout)
	all, _ := startMixed(c.connect(c.Members...), 60)
	began := time.Now()
	c.Members[0].Kill()
	c.Members[1].Kill()
	time.Sleep(*grace)
	interim := c.Members[c.leader()].Name
	// If the first placement was a transfer, the next may follow only after a minute.
	time.Sleep(max(*duration, 15*time.Second))
	c.Members[0].Start()
	c.Members[1].Start()
	back := timeToZoneA(2 * settleTimeout)
	time.Sleep(time.Second)
	stop(all)
	late := all.between(began.Add(*grace), time.Now())
	return fmt.Sprintf("leader in zone a after %v; %s led without it; back %v after its return; late: %d of %d failed", first, interim, back,
		late.failed, late.count), back <= settleTimeout && late.failed == 0 && interim != c.Members[4].Name
}
