package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

type fault struct {
	name, finding string
	// Before the members start, and after.
	prepare, inject func(*cluster)
	// How long the fault has lasted when the doctor is called.
	lasts time.Duration
	// etcd lacks the feature, keeps no record of the fault, or reads the clock without the C library.
	needsQuorate bool
}

var faults = []fault{
	{name: "none", inject: func(c *cluster) { c.blamed = "" }, lasts: 3 * time.Second},
	{name: "slow-disk", finding: "slow-disk", inject: func(c *cluster) { c.delaySyncs("50ms") }},
	{name: "hung-disk", finding: "hung-disk", inject: func(c *cluster) { c.delaySyncs("600s") }, lasts: 3 * time.Second},
	// The member stays unfit for five election timeouts after the stall, and that finding would come first.
	{name: "disk-stall", finding: "disk-stall", inject: diskStall, lasts: 6 * time.Second, needsQuorate: true},
	{name: "process-stall", finding: "process-stall", inject: processStall, lasts: 3 * time.Second, needsQuorate: true},
	{name: "cpu-starved", finding: "cpu-starved", inject: starve},
	{name: "cpu-throttled", finding: "cpu-throttled", inject: throttle, lasts: time.Second},
	{name: "slow-link", finding: "slow-link", inject: slowLink, lasts: 3 * time.Second},
	{name: "one-way-link", finding: "one-way-link", inject: func(c *cluster) { c.victim.Relay.Close() }, lasts: 2 * time.Second},
	{name: "partition", finding: "member-partitioned", inject: partition, lasts: 3 * time.Second},
	{name: "wrong-peer-url", finding: "wrong-peer-url", inject: wrongPeerURL, lasts: 2 * time.Second},
	{name: "lagging-follower", finding: "lagging-follower", inject: lag, lasts: 2 * time.Second},
	{name: "dead-member", finding: "member-down", inject: func(c *cluster) { c.victim.Kill() }, lasts: 2 * time.Second},
	{name: "dies-meanwhile", finding: "member-down", inject: func(c *cluster) { time.AfterFunc(time.Second, c.victim.Kill) }},
	{name: "wiped-member", finding: "member-in-other-cluster", inject: wipe, lasts: 2 * time.Second},
	{name: "frozen-member", finding: "member-down", inject: func(c *cluster) { c.victim.Freeze() }, lasts: 3 * time.Second},
	{name: "never-started", finding: "member-never-started", inject: neverStarted},
	{name: "two-dead", finding: "quorum-lost", inject: killTwo},
	{name: "two-dead-one-restarted", finding: "quorum-lost", inject: restartWithoutQuorum, needsQuorate: true},
	{name: "elections", finding: "frequent-elections", inject: elections},
	{name: "expensive-ranges", finding: "expensive-ranges", inject: expensiveRanges},
	{name: "slow-watcher", finding: "slow-watchers", inject: slowWatcher, lasts: 2 * time.Second},
	{name: "quota", finding: "quota-nearly-full", prepare: flagsOfAll("--quota-backend-bytes=20000000"), inject: fillQuota},
	{name: "no-compaction", finding: "no-compaction", inject: longHistory},
	{name: "certificate", finding: "certificate-expiring", prepare: expiringCertificate},
	{name: "clock-skew", finding: "clock-skew", prepare: skewClock, needsQuorate: true},
	{name: "unequal-flags", finding: "unequal-flags", prepare: func(c *cluster) { c.victim.Flags = []string{"--max-txn-ops=500"} }},
	{name: "unequal-versions", finding: "unequal-versions", prepare: otherVersion},
	{name: "even-count", finding: "even-member-count", prepare: func(c *cluster) { c.addMember(); c.blamed = "" }},
	{name: "backup", finding: "backup-unhealthy", prepare: backUp, inject: loseBackupTarget, lasts: 2 * time.Second, needsQuorate: true},
}

func flagsOfAll(flags ...string) func(*cluster) {
	return func(c *cluster) {
		for _, m := range c.members {
			m.Flags = flags
		}
	}
}

// delaySyncs returns the tracer, which is attached to every thread by then.
func (c *cluster) delaySyncs(delay string) *harness.Process {
	pid := c.victim.PID()
	tracer := c.Spawn("strace", "strace", "-qfo", "/dev/null", "-p", fmt.Sprint(pid), "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter="+delay)
	tracer.Await("is attached", func() bool {
		return !slices.ContainsFunc(must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))), func(path string) bool {
			status, _ := os.ReadFile(path)
			return strings.Contains(string(status), "TracerPid:\t0\n")
		})
	})
	return tracer
}

func diskStall(c *cluster) {
	tracer := c.delaySyncs("600s")
	time.Sleep(3 * time.Second)
	tracer.Kill()
}

func processStall(c *cluster) {
	c.victim.Freeze()
	time.Sleep(3 * time.Second)
	c.victim.Thaw()
}

// starve takes the CPU away as a busy hypervisor does. A real hog would also starve the other clusters.
func starve(c *cluster) {
	c.every(30*time.Millisecond, func() {
		// Unlike Freeze, a signal tolerates the exit of the member when the cluster closes.
		c.victim.Signal(syscall.SIGSTOP)
		time.Sleep(170 * time.Millisecond)
		c.victim.Signal(syscall.SIGCONT)
	})
}

// throttle allows 2% of a core, and adds reads so that the member wants more.
func throttle(c *cluster) {
	c.chooseFollower()
	group, file, limit := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "2000"
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		group, file, limit = "/sys/fs/cgroup", "cpu.max", "2000 100000"
	}
	group = filepath.Join(group, filepath.Base(c.Dir))
	check(os.Mkdir(group, 0o755))
	c.cgroup = group
	// The default leaves the member 30 ms of CPU time, in which an unoptimized build on a slow machine cannot respond.
	c.arguments = append(c.arguments, "--command-timeout=10s")
	check(os.WriteFile(filepath.Join(group, file), []byte(limit), 0))
	check(os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, c.victim.PID()), 0))
	c.every(0, func() { c.victim.client.Get(c.ctx, "key", clientv3.WithSerializable()) })
}

func slowLink(c *cluster) {
	c.victim.Relay.Impair(nil, harness.Link{Delay: 40 * time.Millisecond})
	if *onEtcd {
		// It records a round trip every 30 s.
		time.Sleep(67 * time.Second)
	}
}

func partition(c *cluster) {
	c.victim.Relay.Close()
	for _, m := range c.others() {
		m.Relay.Impair(c.victim.Member, harness.Link{Cut: true})
	}
}

// wrongPeerURL also ends the open connections, as the next restart would.
func wrongPeerURL(c *cluster) {
	must(c.others()[0].client.MemberUpdate(c.ctx, c.victim.id, []string{"http://" + c.ReserveAddress()}))
	c.victim.Relay.Close()
}

func lag(c *cluster) {
	c.chooseFollower()
	leader := c.leader()
	leader.Relay.Impair(c.victim.Member, harness.Link{BytesPerSecond: 100_000})
	c.every(30*time.Millisecond, func() { leader.client.Put(c.ctx, "/bulk/key", strings.Repeat("x", 20_000)) })
}

func neverStarted(c *cluster) {
	unused := "http://" + c.ReserveAddress()
	await("the cluster accepts a member", func() bool {
		added, err := c.victim.client.MemberAddAsLearner(c.ctx, []string{unused})
		if err == nil {
			c.blamed = fmt.Sprintf("%x", added.Member.ID)
		}
		return err == nil
	})
}

// wipe restarts the victim on an empty disk as a cluster of one, and names it first.
func wipe(c *cluster) {
	c.victim.Kill()
	check(os.RemoveAll(c.victim.DataDir))
	c.victim.Flags = []string{"--initial-cluster=" + c.victim.Name + "=" + c.victim.PeerURL}
	c.victim.Restart()
	c.arguments = []string{"--endpoints=" + c.victim.ClientURL + "," + c.others()[0].ClientURL}
}

func killTwo(c *cluster) {
	c.victim.Kill()
	c.others()[1].Kill()
	c.blamed = ""
}

func restartWithoutQuorum(c *cluster) {
	// The survivor must have stored the others' client URLs. Without them, the doctor cannot tell dead members from unreachable ones.
	time.Sleep(time.Second)
	killTwo(c)
	survivor := c.others()[0]
	survivor.Kill()
	survivor.Start()
	survivor.Await("serves metrics", func() bool { _, ok := harness.Get(survivor.MetricsURL + "/metrics"); return ok })
	c.arguments = []string{"--endpoints=" + survivor.MetricsURL}
}

func elections(c *cluster) {
	for range 5 {
		leader := c.leader()
		next := c.members[(slices.Index(c.members, leader)+1)%3]
		must(leader.client.MoveLeader(c.ctx, next.id))
		await("the new leader is known", func() bool {
			return must(c.others()[0].client.Status(c.ctx, c.others()[0].ClientURL)).Leader == next.id
		})
	}
	c.blamed = ""
}

func (c *cluster) put(keys, bytes int) {
	for n := range keys {
		must(c.victim.client.Put(c.ctx, fmt.Sprint("/data/", n), strings.Repeat("x", bytes)))
	}
}

func expensiveRanges(c *cluster) {
	c.put(90, 200_000)
	list := func() { c.victim.client.Get(c.ctx, "/data/", clientv3.WithPrefix()) }
	list()
	list()
	c.every(700*time.Millisecond, list)
}

// slowWatcher opens a watch through the JSON gateway, and never reads.
func slowWatcher(c *cluster) {
	conn := must(net.Dial("tcp", strings.TrimPrefix(c.victim.ClientURL, "http://")))
	c.Cleanup(func() { conn.Close() })
	check(conn.(*net.TCPConn).SetReadBuffer(4096))
	const everything = `{"create_request":{"key":"AA==","range_end":"AA=="}}`
	must(fmt.Fprintf(conn, "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(everything), everything))
	must(conn.Read(make([]byte, 1)))
	c.put(900, 20_000)
}

// fillQuota fills all members alike.
func fillQuota(c *cluster) {
	hasGrown := func() bool { return must(c.victim.client.Status(c.ctx, c.victim.ClientURL)).DbSize > 17_000_000 }
	// On a slow machine, the same values take more commits, and their free pages would exceed the quota.
	for n := 0; n < 170 && !hasGrown(); n++ {
		must(c.victim.client.Put(c.ctx, fmt.Sprint("/data/", n), strings.Repeat("x", 100_000)))
	}
	await("the files have grown", hasGrown)
	c.blamed = anyMember
}

func longHistory(c *cluster) {
	client := c.leader().client
	var writers sync.WaitGroup
	for range 200 {
		writers.Go(func() {
			for range 255 {
				client.Put(c.ctx, "/counter/key", "value")
			}
		})
	}
	writers.Wait()
	c.blamed = ""
}

func expiringCertificate(c *cluster) {
	for _, m := range c.members {
		certificate := harness.Certificate{CommonName: m.Name}
		if m == c.victim {
			certificate.Days = 10
		}
		c.Issue(certificate, m.Name+".pem", m.Name+".key")
		m.ClientURL = strings.Replace(m.ClientURL, "http", "https", 1)
		m.Flags = []string{"--cert-file=" + m.Name + ".pem", "--key-file=" + m.Name + ".key"}
	}
	c.ClientTLS = c.TLSConfig()
	c.arguments = []string{"--cacert=" + filepath.Join(c.Dir, "ca.pem")}
}

func skewClock(c *cluster) {
	libraries := must(filepath.Glob("/usr/lib/*/faketime/libfaketimeMT.so.1"))
	if len(libraries) == 0 {
		panic("libfaketime is not installed")
	}
	c.victim.Env = []string{"LD_PRELOAD=" + libraries[0], "FAKETIME=+3", "FAKETIME_DONT_FAKE_MONOTONIC=1"}
}

func otherVersion(c *cluster) {
	c.victim.Binary = binary(!*onEtcd)
}

func backUp(c *cluster) {
	check(os.Mkdir(filepath.Join(c.Dir, "backup"), 0o700))
	c.victim.Flags = []string{"--backup-to=file://" + filepath.Join(c.Dir, "backup")}
}

func loseBackupTarget(c *cluster) {
	await("the backup is restorable", func() bool {
		return exec.Command(filepath.Join(*ours, "etcdctl"), "backup", "status", "--endpoints="+c.victim.ClientURL).Run() == nil
	})
	check(os.Rename(filepath.Join(c.Dir, "backup"), filepath.Join(c.Dir, "unmounted")))
}
