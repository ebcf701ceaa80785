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
	{name: "disk-stall", finding: "disk-stall", inject: diskStall, lasts: 3 * time.Second, needsQuorate: true},
	{name: "process-stall", finding: "process-stall", inject: processStall, lasts: 3 * time.Second, needsQuorate: true},
	{name: "cpu-starved", finding: "cpu-starved", inject: starve},
	{name: "cpu-throttled", finding: "cpu-throttled", inject: throttle, lasts: time.Second},
	{name: "slow-link", finding: "slow-link", inject: slowLink, lasts: 3 * time.Second},
	{name: "one-way-link", finding: "one-way-link", inject: func(c *cluster) { c.victim.relay.close() }, lasts: 2 * time.Second},
	{name: "partition", finding: "member-partitioned", inject: partition, lasts: 3 * time.Second},
	{name: "wrong-peer-url", finding: "wrong-peer-url", inject: wrongPeerURL, lasts: 2 * time.Second},
	{name: "lagging-follower", finding: "lagging-follower", inject: lag, lasts: 2 * time.Second},
	{name: "dead-member", finding: "member-down", inject: func(c *cluster) { kill(c.victim.process) }, lasts: 2 * time.Second},
	{name: "dies-meanwhile", finding: "member-down", inject: func(c *cluster) { time.AfterFunc(time.Second, func() { c.victim.signal(syscall.SIGKILL) }) }},
	{name: "wiped-member", finding: "member-in-other-cluster", inject: wipe, lasts: 2 * time.Second},
	{name: "frozen-member", finding: "member-down", inject: func(c *cluster) { c.victim.signal(syscall.SIGSTOP) }, lasts: 3 * time.Second},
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
	{name: "unequal-flags", finding: "unequal-flags", prepare: func(c *cluster) { c.victim.flags = []string{"--max-txn-ops=500"} }},
	{name: "unequal-versions", finding: "unequal-versions", prepare: otherVersion},
	{name: "even-count", finding: "even-member-count", prepare: func(c *cluster) { c.addMember(); c.blamed = "" }},
	{name: "backup", finding: "backup-unhealthy", prepare: backUp, inject: loseBackupTarget, lasts: 2 * time.Second, needsQuorate: true},
}

func flagsOfAll(flags ...string) func(*cluster) {
	return func(c *cluster) {
		for _, m := range c.members {
			m.flags = flags
		}
	}
}

// delaySyncs returns the tracer, which is attached to every thread by then.
func (c *cluster) delaySyncs(delay string) *exec.Cmd {
	pid := c.victim.process.Process.Pid
	tracer := c.run(exec.Command("strace", "-qfo", "/dev/null", "-p", fmt.Sprint(pid), "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter="+delay))
	await("strace is attached", func() bool {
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
	kill(tracer)
}

func processStall(c *cluster) {
	c.victim.signal(syscall.SIGSTOP)
	time.Sleep(3 * time.Second)
	c.victim.signal(syscall.SIGCONT)
}

// starve takes the CPU away as a busy hypervisor does. A real hog would also starve the other clusters.
func starve(c *cluster) {
	c.every(30*time.Millisecond, func() {
		c.victim.signal(syscall.SIGSTOP)
		time.Sleep(170 * time.Millisecond)
		c.victim.signal(syscall.SIGCONT)
	})
}

// throttle allows 2% of a core, and adds reads so that the member wants more.
func throttle(c *cluster) {
	c.chooseFollower()
	group, file, limit := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "2000"
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		group, file, limit = "/sys/fs/cgroup", "cpu.max", "2000 100000"
	}
	group = filepath.Join(group, filepath.Base(c.dir))
	check(os.Mkdir(group, 0o755))
	c.cleanups = slices.Insert(c.cleanups, 0, func() { os.Remove(group) })
	check(os.WriteFile(filepath.Join(group, file), []byte(limit), 0))
	check(os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, c.victim.process.Process.Pid), 0))
	c.every(0, func() { c.victim.client.Get(c.ctx, "key", clientv3.WithSerializable()) })
}

func slowLink(c *cluster) {
	c.victim.relay.impair("", link{delay: 40 * time.Millisecond})
	if *onEtcd {
		// It records a round trip every 30 s.
		time.Sleep(67 * time.Second)
	}
}

func partition(c *cluster) {
	c.victim.relay.close()
	for _, m := range c.others() {
		m.relay.impair(c.victim.peer, link{isCut: true})
	}
}

// wrongPeerURL also ends the open connections, as the next restart would.
func wrongPeerURL(c *cluster) {
	must(c.others()[0].client.MemberUpdate(c.ctx, c.victim.id, []string{"http://" + c.host + ":23299"}))
	c.victim.relay.close()
}

func lag(c *cluster) {
	c.chooseFollower()
	leader := c.leader()
	leader.relay.impair(c.victim.peer, link{bytesPerSecond: 100_000})
	c.every(30*time.Millisecond, func() { leader.client.Put(c.ctx, "/bulk/key", strings.Repeat("x", 20_000)) })
}

func neverStarted(c *cluster) {
	await("the cluster accepts a member", func() bool {
		added, err := c.victim.client.MemberAddAsLearner(c.ctx, []string{"http://" + c.host + ":23299"})
		if err == nil {
			c.blamed = fmt.Sprintf("%x", added.Member.ID)
		}
		return err == nil
	})
}

// wipe restarts the victim on an empty disk as a cluster of one, and names it first.
func wipe(c *cluster) {
	kill(c.victim.process)
	check(os.RemoveAll(filepath.Join(c.dir, c.victim.name+".etcd")))
	c.victim.flags = []string{"--initial-cluster=" + c.victim.name + "=http://" + c.victim.peer}
	c.launch(c.victim)
	await("it serves", func() bool { return responds(c.victim.metrics + "/readyz") })
	c.arguments = []string{"--endpoints=" + c.victim.endpoint + "," + c.others()[0].endpoint}
}

func killTwo(c *cluster) {
	kill(c.victim.process)
	kill(c.others()[1].process)
	c.blamed = ""
}

func restartWithoutQuorum(c *cluster) {
	killTwo(c)
	survivor := c.others()[0]
	kill(survivor.process)
	c.launch(survivor)
	await("the survivor serves metrics", func() bool { return responds(survivor.metrics + "/metrics") })
	c.arguments = []string{"--endpoints=" + survivor.metrics}
}

func elections(c *cluster) {
	for range 5 {
		leader := c.leader()
		next := c.members[(slices.Index(c.members, leader)+1)%3]
		must(leader.client.MoveLeader(c.ctx, next.id))
		await("the new leader is known", func() bool { return must(c.others()[0].client.Status(c.ctx, c.others()[0].endpoint)).Leader == next.id })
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
	conn := must(net.Dial("tcp", strings.TrimPrefix(c.victim.endpoint, "http://")))
	c.cleanups = append(c.cleanups, func() { conn.Close() })
	check(conn.(*net.TCPConn).SetReadBuffer(4096))
	const everything = `{"create_request":{"key":"AA==","range_end":"AA=="}}`
	must(fmt.Fprintf(conn, "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(everything), everything))
	must(conn.Read(make([]byte, 1)))
	c.put(900, 20_000)
}

// fillQuota fills all members alike.
func fillQuota(c *cluster) {
	c.put(170, 100_000)
	await("the files have grown", func() bool { return must(c.victim.client.Status(c.ctx, c.victim.endpoint)).DbSize > 17_000_000 })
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
	var all []byte
	for _, m := range c.members {
		days, file := "365", filepath.Join(c.dir, m.name+".pem")
		if m == c.victim {
			days = "10"
		}
		must(exec.Command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", days,
			"-subj", "/CN="+m.name, "-addext", "subjectAltName=IP:"+c.host, "-keyout", file+".key", "-out", file).Output())
		all = append(all, must(os.ReadFile(file))...)
		m.endpoint, m.flags = strings.Replace(m.endpoint, "http", "https", 1), []string{"--cert-file=" + file, "--key-file=" + file + ".key"}
	}
	check(os.WriteFile(filepath.Join(c.dir, "ca.pem"), all, 0o600))
	c.arguments = []string{"--cacert=" + filepath.Join(c.dir, "ca.pem")}
}

func skewClock(c *cluster) {
	libraries := must(filepath.Glob("/usr/lib/*/faketime/libfaketimeMT.so.1"))
	if len(libraries) == 0 {
		panic("libfaketime is not installed")
	}
	c.victim.environment = []string{"LD_PRELOAD=" + libraries[0], "FAKETIME=+3", "FAKETIME_DONT_FAKE_MONOTONIC=1"}
}

func otherVersion(c *cluster) {
	c.victim.binaries = map[string]string{*ours: *goBin, *goBin: *ours}[c.victim.binaries]
}

func backUp(c *cluster) {
	check(os.Mkdir(filepath.Join(c.dir, "backup"), 0o700))
	c.victim.flags = []string{"--backup-to=file://" + filepath.Join(c.dir, "backup")}
}

func loseBackupTarget(c *cluster) {
	await("the backup is restorable", func() bool {
		return exec.Command(filepath.Join(*ours, "etcdctl"), "backup", "status", "--endpoints="+c.victim.endpoint).Run() == nil
	})
	check(os.Rename(filepath.Join(c.dir, "backup"), filepath.Join(c.dir, "unmounted")))
}
