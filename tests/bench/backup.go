package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

func (r run) backupTarget() string {
	dir := filepath.Join(must(filepath.Abs(r.dir)), "backup")
	check(os.MkdirAll(dir, 0o700) == nil, "cannot create %s", dir)
	return "file://" + dir
}

// backup writes to one member as fast as it can, and restores a snapshot of it. Quorate also has a continuous backup to a directory.
func backup(r run) []figure {
	check(!r.has("tls"), "this scenario has no TLS")
	target := r.backupTarget()
	r.flags = []string{largeQuota}
	if r.isOurs() {
		r.flags = append(r.flags, "--backup-to="+target)
	}
	r.checkSpace(4 * r.number("megabytes"))
	c := startCluster(r, 1)
	defer c.Close()
	m, bytes := c.members[0], 1000*r.number("kilobytes")
	var lags []float64
	stop := every(200*time.Millisecond, func(int) { lags = append(lags, m.metric("quorate_backup_behind_seconds")) })
	rate := func(job func()) float64 {
		start := time.Now()
		job()
		return float64(r.number("megabytes")) / time.Since(start).Seconds()
	}
	corpus()
	figures := []figure{{"writes (MB/s)", rate(func() {
		concurrently(32, r.number("megabytes")*1e6/bytes, func(n int) {
			must(m.client.Put(background, podKey(n), podValue(bytes)))
		})
	})}}
	if r.isOurs() {
		await("the backup", func() bool { return m.metric("quorate_backup_behind_seconds") == 0 })
	}
	stop()
	tool := func(name string, arguments ...string) {
		command := exec.Command(c.binary(name), arguments...)
		command.Dir = c.dir
		output, err := command.CombinedOutput()
		check(err == nil, "%s: %v: %s", name, err, output)
	}
	restore := func(source string) float64 {
		defer os.RemoveAll(filepath.Join(c.dir, "restored"))
		return rate(func() { tool("etcdutl", "snapshot", "restore", source, "--data-dir=restored") })
	}
	tool("etcdctl", "--endpoints="+m.ClientURL, "snapshot", "save", "snapshot.db")
	m.Stop()
	figures = append(figures, figure{"restore of a snapshot (MB/s)", restore("snapshot.db")})
	// The limit of any restore: it must read the file, write it and sync it.
	figures = append(figures, figure{"plain copy of the snapshot (MB/s)", rate(func() {
		copied := filepath.Join(c.dir, "copy.db")
		defer os.Remove(copied)
		must(exec.Command("dd", "if="+filepath.Join(c.dir, "snapshot.db"), "of="+copied, "bs=1M", "conv=fsync").Output())
	})})
	if r.isOurs() {
		figures = append(figures, figure{"longest lag of the backup (s)", slices.Max(lags)}, figure{"restore by replay (MB/s)", restore(target)})
	}
	return figures
}
