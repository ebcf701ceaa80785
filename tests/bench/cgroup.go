package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// confine makes the member's next start join a new memory cgroup below this process's. It needs cgroup v1.
func (c *cluster) confine(m *member) {
	_, own, found := strings.Cut(string(must(os.ReadFile("/proc/self/cgroup"))), ":memory:")
	check(found, "this scenario needs the memory controller of cgroup v1")
	m.group = must(os.MkdirTemp(filepath.Join("/sys/fs/cgroup/memory", strings.Fields(own)[0]), "bench"))
	c.Cleanup(func() {
		// Only an empty cgroup can be removed.
		m.Kill()
		os.Remove(m.group)
	})
	m.Wrapper = append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, m.group}, m.Wrapper...)
}

// limitMemory also limits the page cache that the confined member fills.
func (m *member) limitMemory(bytes int) error {
	return os.WriteFile(filepath.Join(m.group, "memory.limit_in_bytes"), fmt.Append(nil, bytes), 0)
}

func (m *member) chargedBytes(kind string) float64 {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(filepath.Join(m.group, "memory.stat")))), "total_"+kind+" ")
	return field(rest, 0)
}

// databaseBytes is 0 while a member that is being replaced has no database.
func (m *member) databaseBytes() float64 {
	file, err := os.Stat(filepath.Join(m.DataDir, "member/snap/db"))
	if err != nil {
		return 0
	}
	return float64(file.Size())
}

// limitCache keeps the confined member's page cache near a share of its database, whatever other memory the member takes.
func (c *cluster) limitCache(m *member, percent int) {
	// A member that outgrows the limit waits for the next one, and is not killed.
	noError(os.WriteFile(filepath.Join(m.group, "memory.oom_control"), []byte("1"), 0))
	// The largest size so far, so that an empty member has room to receive a snapshot.
	var database float64
	adjust := func() error {
		database = max(database, m.databaseBytes())
		return m.limitMemory(int(m.chargedBytes("rss") + database*float64(percent)/100))
	}
	// The kernel refuses a limit while it cannot reclaim enough. The meter reports the share that results.
	await("the page cache has shrunk", func() bool { return adjust() == nil })
	c.Cleanup(every(100*time.Millisecond, func(int) { _ = adjust() }))
}

// pin makes the member's next start use only so many cores. Other processes can use them too.
func (m *member) pin(cores int) {
	var allowed unix.CPUSet
	noError(unix.SchedGetaffinity(0, &allowed))
	check(cores <= allowed.Count(), "this machine has only %d cores", allowed.Count())
	var chosen []string
	for core := 0; len(chosen) < cores; core++ {
		if allowed.IsSet(core) {
			chosen = append(chosen, fmt.Sprint(core))
		}
	}
	m.Wrapper = append(m.Wrapper, "taskset", "--cpu-list", strings.Join(chosen, ","))
}

func (m *member) readMB() float64 {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/io", m.PID())))), "read_bytes:")
	return field(rest, 0) / 1e6
}
