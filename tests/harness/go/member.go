package harness

import (
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
)

// A Member is one etcd or Quorate server. Changes to its fields apply at the next Start.
type Member struct {
	// Process is nil until the first Start, and replaced by each.
	*Process

	Name, Binary, DataDir string
	// Flags follow the harness's own, and so override them.
	Flags []string
	// Env holds NAME=VALUE pairs; see [Cluster.Spawn].
	Env []string
	// Wrapper is a command that runs the rest of its arguments, either in its place or as its only child.
	Wrapper []string

	ClientURL string
	// PeerURL is advertised. It differs from ListenPeerURL if a proxy serves it.
	PeerURL, ListenPeerURL string
	// MetricsURL is always plain HTTP, so that readiness checks work with any certificates.
	MetricsURL string
	// Relay is nil without [Config.Relays].
	Relay *Relay

	cluster     *Cluster
	partitioned atomic.Bool
}

// Start does not wait for readiness, because that may need other members.
func (m *Member) Start() {
	Check(m.Process == nil || m.Exited(), "%s is already running", m.Name)
	command := []string{
		Must(filepath.Abs(m.Binary)), "--name=" + m.Name, "--data-dir=" + m.DataDir, "--initial-cluster=" + m.cluster.InitialCluster(),
		"--listen-client-urls=" + m.ClientURL, "--advertise-client-urls=" + m.ClientURL, "--listen-metrics-urls=" + m.MetricsURL,
		"--listen-peer-urls=" + m.ListenPeerURL, "--initial-advertise-peer-urls=" + m.PeerURL,
	}
	if m.cluster.TLS != nil {
		for _, flag := range []string{"client-cert-auth", "trusted-ca-file=ca.pem", "cert-file=cert.pem", "key-file=key.pem"} {
			command = append(command, "--"+flag, "--peer-"+flag)
		}
	}
	m.Process = m.cluster.spawn(m.Name, m.Env, slices.Concat(m.Wrapper, command, m.Flags), len(m.Wrapper) > 0)
}

// AwaitReady waits until the member serves a linearizable read.
func (m *Member) AwaitReady() {
	m.Await("is ready", func() bool {
		_, ok := Get(m.MetricsURL + "/readyz")
		return ok
	})
}

// Restart stops the member gracefully if it is running, starts it, and waits until it is ready.
func (m *Member) Restart() {
	m.Stop()
	m.Start()
	m.AwaitReady()
}

// ProxyPeerURL moves the peer listener to a new address, so that a proxy can serve the advertised one. It returns both as host:port.
func (m *Member) ProxyPeerURL() (advertised, listening string) {
	scheme, advertised, _ := strings.Cut(m.PeerURL, "://")
	listening = m.cluster.ReserveAddress()
	m.ListenPeerURL = scheme + "://" + listening
	return advertised, listening
}

// Partition holds back all peer traffic from and to the member. Connections stay open, and deliver their data after Heal, as TCP
// does after packet loss.
func (m *Member) Partition() {
	Check(m.Relay != nil && m.cluster.TLS == nil, "a partition needs relays, and no TLS")
	m.partitioned.Store(true)
}

// Heal ends a partition.
func (m *Member) Heal() { m.partitioned.Store(false) }
