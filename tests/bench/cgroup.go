package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// confine makes the member's next start join a new cgroup below this process's, and returns its directory. It needs cgroup v1.
func (c *cluster) confine(m *member, controller string) string {
	_, own, found := strings.Cut(string(must(os.ReadFile("/proc/self/cgroup"))), ":"+controller+":")
	check(found, "this scenario needs the controller %s of cgroup v1", controller)
	group := must(os.MkdirTemp(filepath.Join("/sys/fs/cgroup", controller, strings.Fields(own)[0]), "bench"))
	c.Cleanup(func() {
		// Only an empty cgroup can be removed.
		m.Kill()
		os.Remove(group)
	})
	m.Wrapper = append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, group}, m.Wrapper...)
	return group
}

func setLimit(group, file, limit string) {
	err := os.WriteFile(filepath.Join(group, file), []byte(limit), 0)
	check(err == nil, "%v", err)
}

// limitMemory also limits the page cache that the member fills.
func (c *cluster) limitMemory(m *member, mebibytes int) {
	setLimit(c.confine(m, "memory"), "memory.limit_in_bytes", fmt.Sprint(mebibytes<<20))
}

// limitDisk limits the reads of a member in this blkio cgroup, and separately the writes that it syncs. The data must be on a whole
// device, not a partition.
func (c *cluster) limitDisk(group string) {
	var status unix.Stat_t
	check(unix.Stat(c.dir, &status) == nil, "%s is gone", c.dir)
	for _, direction := range []string{"read", "write"} {
		limit := fmt.Sprintf("%d:%d %d", unix.Major(status.Dev), unix.Minor(status.Dev), c.number("disk")*1e6)
		setLimit(group, "blkio.throttle."+direction+"_bps_device", limit)
	}
}

func (m *member) readMB() float64 {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/io", m.PID())))), "read_bytes:")
	return field(rest, 0) / 1e6
}
