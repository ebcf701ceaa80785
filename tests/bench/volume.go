package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// volumeCommand is the first argument with which this program starts itself to serve a volume.
const volumeCommand = "serve-volume"

// A volume is ext4 on a loop device on a drive. It has its own process, which the load generator's garbage collection does not delay,
// and which unmounts it even if the benchmark is killed.
type volume struct {
	requests  *json.Encoder
	responses *json.Decoder
}

// mountVolumes moves each member's data to a volume that is not limited yet, with the free space that the manual advises for this
// much data. Call it before anything else whose cleanup must precede the unmounting.
func (c *cluster) mountVolumes(megabytes int) {
	for _, m := range c.members {
		// A real volume does not wait for the host's CPU.
		server := exec.Command("nice", "-n", "-20", must(os.Executable()), volumeCommand, m.DataDir, fmt.Sprint(4*megabytes))
		server.Stderr, server.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setpgid: true}
		input := must(server.StdinPipe())
		m.volume = &volume{json.NewEncoder(input), json.NewDecoder(must(server.StdoutPipe()))}
		noError(server.Start())
		c.Cleanup(func() {
			input.Close()
			noError(server.Wait())
		})
		m.volume.limit(driveLimits{})
		m.DataDir = filepath.Join(m.DataDir, "data")
	}
}

// limit returns the counts since its last call.
func (v *volume) limit(limits driveLimits) (counts driveCounts) {
	ok := v.requests.Encode(limits) == nil && v.responses.Decode(&counts) == nil
	check(ok, "a volume has failed: it needs root, /dev/fuse, a loop device and mkfs.ext4")
	return counts
}

// limitVolumes applies the run's limits, and restarts the counts.
func (c *cluster) limitVolumes() {
	for _, m := range c.members {
		shell(`sync --file-system "$0"`, m.DataDir)
		m.volume.limit(driveLimits{IOPS: c.number("iops"), BytesPerSecond: c.number("disk") * 1e6, Latency: time.Millisecond})
	}
}

// releaseVolumes lifts the limits, and describes the use of the volumes in the seconds since limitVolumes.
func (c *cluster) releaseVolumes(seconds float64) []figure {
	var reads, readMB, writes, writtenMB, cpu float64
	var meanDelay, longestDelay time.Duration
	for _, m := range c.members {
		counts := m.volume.limit(driveLimits{})
		reads, readMB = reads+float64(counts.Read.Requests), readMB+float64(counts.Read.Bytes)/1e6
		writes, writtenMB = writes+float64(counts.Written.Requests), writtenMB+float64(counts.Written.Bytes)/1e6
		cpu += counts.CPUSeconds
		meanDelay = max(meanDelay, counts.TotalDelay/time.Duration(max(1, counts.Responses)))
		longestDelay = max(longestDelay, counts.LongestDelay)
	}
	all := seconds * float64(len(c.members))
	return []figure{
		{"disk reads per member (IOPS)", reads / all}, {"disk reads per member (MB/s)", readMB / all},
		{"disk writes per member (IOPS)", writes / all}, {"disk writes per member (MB/s)", writtenMB / all},
		{"CPU of the volumes (cores)", cpu / seconds},
		{"mean delay of a volume beyond its model (ms)", meanDelay.Seconds() * 1e3},
		{"longest delay of a volume beyond its model (ms)", longestDelay.Seconds() * 1e3},
	}
}

func shell(script string, arguments ...string) {
	output, err := exec.Command("sh", append([]string{"-ec", script}, arguments...)...).CombinedOutput()
	check(err == nil, "%s: %v: %s", script, err, output)
}

// serveVolume mounts a volume at a new directory, and serves volume.limit until its standard input closes.
func serveVolume(dir string, megabytes int) {
	signal.Ignore(unix.SIGPIPE, unix.SIGHUP, unix.SIGTERM)
	d := &driveServer{size: uint64(megabytes) << 20}
	d.image = newImage(int(d.size))
	device := dir + ".drive"
	noError(os.WriteFile(device, nil, 0o600))
	d.device = must(unix.Open("/dev/fuse", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0))
	noError(unix.Mount("drive", device, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=100600,user_id=0,group_id=0,allow_other", d.device)))
	var server sync.WaitGroup
	server.Go(d.serve)
	// The kernel releases the loop device, and then the drive, when the last file on the volume is closed. Removing the mount points
	// also detaches them in mount namespaces that were created meanwhile.
	defer server.Wait()
	defer shell(`umount --lazy "$0"; rm "$0"`, device)
	shell(`mkfs.ext4 -q -b 4096 -N 8192 -m 0 -J size=64 -E nodiscard "$0"; mkdir "$1"; mount -o loop,discard,noinit_itable "$0" "$1"`, device, dir)
	defer shell(`umount --lazy "$0"; rmdir "$0"`, dir)
	// Otherwise the loop device sends one request at a time.
	shell(`losetup --direct-io=on "$(findmnt -no SOURCE "$0")"`, dir)

	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var limits driveLimits
	for cpu := 0.0; requests.Decode(&limits) == nil; cpu = ownCPUSeconds() {
		d.mutex.Lock()
		counts := d.counts
		d.limits, d.counts = limits, driveCounts{}
		d.mutex.Unlock()
		counts.CPUSeconds = ownCPUSeconds() - cpu
		// If the benchmark has exited, the next read ends the loop.
		_ = responses.Encode(counts)
	}
}
