// Package embed stands in for etcd's package of the same name where the API server's own tests embed a member: it starts the binary
// that MEMBER_BINARY names, with what those tests set.
package embed

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

type Config struct {
	Name, Dir, InitialCluster             string
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ClientTLSInfo                         transport.TLSInfo
	WatchProgressNotifyInterval           time.Duration
	QuotaBackendBytes                     int64
	UnsafeNoFsync                         bool
	ZapLoggerBuilder                      func(*Config) error
}

func NewConfig() *Config { return &Config{Name: "default"} }

func NewZapLoggerBuilder(*zap.Logger) func(*Config) error { return nil }

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + join(c.AdvertisePeerUrls)
}

// Etcd is a member, and also what the tests know as its server and its cluster.
type Etcd struct {
	Server  *Etcd
	config  *Config
	command *exec.Cmd
	failed  chan error
}

func StartEtcd(c *Config) (*Etcd, error) {
	args := []string{
		"--name=" + c.Name, "--data-dir=" + c.Dir, "--initial-cluster=" + c.InitialCluster, "--log-level=error",
		"--listen-client-urls=" + join(c.ListenClientUrls), "--advertise-client-urls=" + join(c.AdvertiseClientUrls),
		"--listen-peer-urls=" + join(c.ListenPeerUrls), "--initial-advertise-peer-urls=" + join(c.AdvertisePeerUrls),
		"--cert-file=" + c.ClientTLSInfo.CertFile, "--key-file=" + c.ClientTLSInfo.KeyFile, "--trusted-ca-file=" + c.ClientTLSInfo.TrustedCAFile,
		fmt.Sprintf("--unsafe-no-fsync=%t", c.UnsafeNoFsync), "--watch-progress-notify-interval=" + c.WatchProgressNotifyInterval.String(),
		fmt.Sprintf("--quota-backend-bytes=%d", c.QuotaBackendBytes),
	}
	e := &Etcd{config: c, command: exec.Command(os.Getenv("MEMBER_BINARY"), args...), failed: make(chan error, 1)}
	e.Server = e
	e.command.Stdout, e.command.Stderr = os.Stdout, os.Stderr
	e.command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	// The member reports its readiness as it does to systemd. Some tests allow its first response only 100 ms.
	dir, err := os.MkdirTemp("", "notify")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	notices, err := net.ListenPacket("unixgram", dir+"/socket")
	if err != nil {
		return nil, err
	}
	defer notices.Close()
	e.command.Env = append(os.Environ(), "NOTIFY_SOCKET="+dir+"/socket")
	if err := errors.Join(notices.SetDeadline(time.Now().Add(time.Minute)), e.command.Start()); err != nil {
		return nil, err
	}
	for notice := make([]byte, 1024); !strings.Contains(string(notice), "READY=1"); {
		if _, _, err := notices.ReadFrom(notice); err != nil {
			e.Close()
			return nil, fmt.Errorf("the member is not ready: %w", err)
		}
	}
	return e, nil
}

func (e *Etcd) Close() {
	_ = e.command.Process.Kill()
	_ = e.command.Wait()
	close(e.failed)
}

func (e *Etcd) Stop()             { e.Close() }
func (e *Etcd) Err() <-chan error { return e.failed }
func (e *Etcd) Cluster() *Etcd    { return e }

func (e *Etcd) ClientURLs() []string { return strings.Split(join(e.config.AdvertiseClientUrls), ",") }

func (e *Etcd) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

func join(urls []url.URL) string {
	var all []string
	for _, u := range urls {
		all = append(all, u.String())
	}
	return strings.Join(all, ",")
}
