package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A cost is the mean over the members.
type cost struct{ cpuSeconds, peakMiB, writtenMB float64 }

func field(text string, n int) float64 { return must(strconv.ParseFloat(strings.Fields(text)[n], 64)) }

// cpuSeconds reads the process's CPU clock, which /proc rounds to 10 ms. Its ID is that of clock_getcpuclockid(3).
func (m *member) cpuSeconds() float64 {
	var now unix.Timespec
	check(unix.ClockGettime(int32(^m.PID()<<3|2), &now) == nil, "%s has exited", m.Name)
	return float64(now.Nano()) / 1e9
}

func ownCPUSeconds() float64 {
	var now unix.Timespec
	noError(unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
	return float64(now.Nano()) / 1e9
}

// pids is for samplers: to search for a wrapper's child at each sample would add a tenth to the load generator's CPU.
func (c *cluster) pids() (pids []int) {
	for _, m := range c.members {
		pids = append(pids, m.PID())
	}
	return pids
}

func (m *member) anonymousMiB() float64 { return anonymousMiB(m.PID()) }

func anonymousMiB(pid int) float64 { return statusMiB(pid, "RssAnon") }

func statusMiB(pid int, name string) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, found := strings.Cut(string(status), name+":")
	check(found, "a member has exited: it may have run out of memory, or see its log with -logs")
	return field(rest, 0) / 1024
}

// writtenMB asks the block device, because /proc/PID/io counts a large folio in full each time that it is dirtied.
func writtenMB(dir string) float64 {
	var status unix.Stat_t
	check(unix.Stat(dir, &status) == nil, "%s is gone", dir)
	stat := must(os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(status.Dev), unix.Minor(status.Dev))))
	return field(string(stat), 6) * 512 / 1e6
}

// measure counts writes only with -dir.
func (c *cluster) measure(load func()) (total cost) {
	count := func(sign float64) {
		for _, m := range c.members {
			total.cpuSeconds += sign * m.cpuSeconds()
		}
		if *dataDir != "" {
			total.writtenMB += sign * writtenMB(c.dir)
		}
	}
	count(-1)
	done, pids, peaks := make(chan struct{}), c.pids(), make([]float64, len(c.members))
	go func() {
		defer close(done)
		load()
	}()
	for running := true; running; {
		select {
		case <-done:
			running = false
		case <-time.After(50 * time.Millisecond):
		}
		for n, pid := range pids {
			peaks[n] = max(peaks[n], anonymousMiB(pid))
		}
	}
	count(1)
	for _, peak := range peaks {
		total.peakMiB += peak
	}
	size := float64(len(c.members))
	return cost{total.cpuSeconds / size, total.peakMiB / size, total.writtenMB / size}
}
