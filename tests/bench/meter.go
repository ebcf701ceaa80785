package main

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// A meter follows what the members of a cluster consume under a traffic.
type meter struct {
	*traffic
	leader *member
	pids   []int
	began  time.Time
	before counters
	stops  []func()

	// The peak of any member's anonymous memory, in each period that begins with a compaction. The first is the time before.
	peakMiB                 []float64
	databaseMB, directoryMB float64
	scrapes                 latencies
	// The idle share of all cores, and the peak of any confined member's page cache relative to its database, in percent.
	idle   timeline
	cached float64
	// The inodes that the leader's checksum file has had, one after another.
	checksumFiles []uint64
}

// counters only grow. All but the bytes are in seconds.
type counters struct {
	members, generator, idle float64
	// By the name of the leader's thread.
	threads           map[string]float64
	commits           float64
	writtenMB, sentMB float64
}

func (t *traffic) startMeter() *meter {
	u := &meter{traffic: t, leader: t.members[t.leader()], began: time.Now()}
	u.pids = t.pids()
	u.before = u.count()
	u.stops = []func(){every(250*time.Millisecond, u.sampleMemory), every(15*time.Second, u.scrape), u.sampleIdle()}
	return u
}

// hostSeconds returns the time of all cores so far.
func hostSeconds() (idle, total float64) {
	stat, _, _ := strings.Cut(string(must(os.ReadFile("/proc/stat"))), "\n")
	for n := 1; n <= 8; n++ {
		total += field(stat, n) / 100
	}
	return (field(stat, 4) + field(stat, 5)) / 100, total
}

func (u *meter) sampleIdle() (stop func()) {
	var lastIdle, lastTotal float64
	return every(250*time.Millisecond, func(n int) {
		idle, total := hostSeconds()
		if n > 0 && total > lastTotal {
			u.idle.add(time.Now(), 100*(idle-lastIdle)/(total-lastTotal))
		}
		lastIdle, lastTotal = idle, total
	})
}

func (u *meter) count() counters {
	idle, _ := hostSeconds()
	c := counters{
		generator: ownCPUSeconds(), idle: idle,
		threads: u.leader.threadSeconds(), commits: u.leader.metric("etcd_disk_backend_commit_duration_seconds_sum"),
		sentMB: (u.leader.metric("etcd_network_peer_sent_bytes_total") + u.leader.metric("etcd_network_client_grpc_sent_bytes_total")) / 1e6,
	}
	for _, m := range u.members {
		c.members += m.cpuSeconds()
	}
	if *dataDir != "" {
		c.writtenMB = writtenMB(u.dir)
	}
	return c
}

// threadSeconds returns the CPU time of the member's threads. Those of a pool count together, as in "net-N".
func (m *member) threadSeconds() map[string]float64 {
	seconds := map[string]float64{}
	for _, task := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*", m.PID()))) {
		name, _ := os.ReadFile(task + "/comm")
		// A thread can exit at any time.
		if stat, err := os.ReadFile(task + "/schedstat"); err == nil {
			pool := strings.TrimRight(string(name), "0123456789\n")
			if strings.HasSuffix(pool, "-") {
				pool += "N"
			}
			seconds[pool] += field(string(stat), 0) / 1e9
		}
	}
	return seconds
}

func (u *meter) sampleMemory(int) {
	period := int((time.Since(u.began) + u.period - u.firstCompaction()) / u.period)
	for len(u.peakMiB) <= period {
		u.peakMiB = append(u.peakMiB, 0)
	}
	for _, pid := range u.pids {
		u.peakMiB[period] = max(u.peakMiB[period], anonymousMiB(pid))
	}
	if file, err := os.Stat(filepath.Join(u.leader.DataDir, "member/checksums")); err == nil {
		u.checksumFiles = slices.Compact(append(u.checksumFiles, file.Sys().(*syscall.Stat_t).Ino))
	}
}

// scrape imitates Prometheus.
func (u *meter) scrape(int) {
	for _, m := range u.members {
		start := time.Now()
		metrics := m.scrape()
		u.scrapes.since(start)
		u.databaseMB = max(u.databaseMB, sumMetric(metrics, "etcd_mvcc_db_total_size_in_bytes")/1e6)
		u.directoryMB = max(u.directoryMB, directoryMB(m.DataDir))
		if m.group != "" {
			u.cached = max(u.cached, 100*m.chargedBytes("cache")/m.databaseBytes())
		}
	}
	progress("memory %.0f MiB, database %.0f MB", u.leader.anonymousMiB(), u.databaseMB)
}

func directoryMB(dir string) (total float64) {
	// Files that are purged meanwhile do not count.
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		if file, err := os.Stat(path); err == nil {
			total += float64(file.Size()) / 1e6
		}
		return nil
	})
	return total
}

func (u *meter) stop() []figure {
	after, seconds, size := u.count(), time.Since(u.began).Seconds(), float64(len(u.members))
	for _, stop := range u.stops {
		stop()
	}
	figures := []figure{
		{"CPU per member (cores)", (after.members - u.before.members) / seconds / size},
		{"CPU of the load generator (cores)", (after.generator - u.before.generator) / seconds},
		{"idle CPU (cores)", (after.idle - u.before.idle) / seconds},
		{"peak anonymous memory (MiB)", slices.Max(u.peakMiB)},
		{"largest database (MB)", u.databaseMB}, {"largest data directory (MB)", u.directoryMB},
		{"database at the end (MB)", u.leader.metric("etcd_mvcc_db_total_size_in_bytes") / 1e6},
		{"sent by the leader (MB/s)", (after.sentMB - u.before.sentMB) / seconds},
		{"longest scrape (ms)", slices.Max(u.scrapes.milliseconds)},
		{"time in database commits (%)", 100 * (after.commits - u.before.commits) / seconds},
	}
	if len(u.peakMiB) > 2 {
		figures = append(figures, figure{"later peak memory, relative to the first period", slices.Max(u.peakMiB[2:]) / u.peakMiB[1]})
	}
	if u.leader.group != "" {
		figures = append(figures, figure{"largest page cache (% of the database)", u.cached})
	}
	if u.has("disk") {
		figures = append(figures, u.releaseVolumes(seconds)...)
	} else if *dataDir != "" {
		figures = append(figures, figure{"disk writes per member (MB/s)", (after.writtenMB - u.before.writtenMB) / seconds / size})
	}
	if !u.isOurs() {
		return figures
	}
	figures = append(figures, figure{"checksum rewrites", float64(len(u.checksumFiles) - 1)})
	for _, name := range slices.Sorted(maps.Keys(after.threads)) {
		if percent := 100 * (after.threads[name] - u.before.threads[name]) / seconds; percent >= 0.1 {
			figures = append(figures, figure{"CPU of the leader's thread `" + name + "` (%)", percent})
		}
	}
	return figures
}
