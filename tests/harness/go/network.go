package harness

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"
)

const (
	insideVariable = "QUORATE_HARNESS_NAMESPACES"
	maxHosts       = 9
	mtu            = 1500
)

// A Network gives each member a network namespace, and impairs single packets between them. Unlike a [Relay], it works under TLS, and
// TCP sees the loss. Clients reach every member unimpaired.
type Network struct {
	faults  string
	hosts   int
	input   io.Writer
	replies *bufio.Scanner
}

// A Path describes one direction between two members. The zero value is a working one.
type Path struct {
	Delay       time.Duration
	LossPercent int
	// LosesLarge drops the packets of more than 1000 bytes.
	LosesLarge bool
}

// Cut is a path that loses everything.
var Cut = Path{LossPercent: 100}

func hostAddress(index int) string { return fmt.Sprint("10.77.0.", index+1) }

// NewNetwork first replaces this process with a copy in new namespaces, so call it before anything else. It needs root, and the
// binary of tests/suites/faults.
func NewNetwork(faults string, hosts int) *Network {
	Check(hosts <= maxHosts, "at most %d hosts", maxHosts)
	if os.Getenv(insideVariable) == "" {
		unshare := []string{"unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", Must(os.Executable())}
		noError(syscall.Exec(Must(exec.LookPath("unshare")), append(unshare, os.Args[1:]...), append(os.Environ(), insideVariable+"=1")))
	}
	n := &Network{faults: Must(filepath.Abs(faults)), hosts: hosts}
	router := exec.Command(n.faults, "network", strconv.Itoa(hosts))
	router.Stderr = os.Stderr
	n.input, n.replies = Must(router.StdinPipe()), bufio.NewScanner(Must(router.StdoutPipe()))
	noError(router.Start())
	Check(n.replies.Scan(), "the network did not start")
	return n
}

// Place moves the members of a cluster to the hosts, in order, and gives each a disk that [Member.DelaySyncs] controls. Call it
// before they start.
func (n *Network) Place(c *Cluster) {
	n.Set(Path{}, func(int, int) bool { return true })
	scheme := "http://"
	if c.TLS != nil {
		scheme = "https://"
	}
	for index, m := range c.Members {
		host := hostAddress(index)
		m.ClientURL, m.PeerURL, m.MetricsURL = scheme+host+":2379", scheme+host+":2380", "http://"+host+":2381"
		m.ListenPeerURL = m.PeerURL
		m.DelaySyncs(0)
		m.Wrapper = []string{"ip", "netns", "exec", fmt.Sprint("m", index+1), n.faults, "disk", m.DataDir + ".delay"}
	}
}

// Set applies the path to each direction that is selected, by the indexes of the members.
func (n *Network) Set(path Path, selects func(from, to int) bool) {
	maxBytes := mtu
	if path.LosesLarge {
		maxBytes = 1000
	}
	for from := range n.hosts {
		for to := range n.hosts {
			if selects(from, to) {
				fmt.Fprintln(n.input, from+1, to+1, path.Delay.Milliseconds(), 10*path.LossPercent, maxBytes)
				Check(n.replies.Scan(), "the network has stopped")
			}
		}
	}
}

// DelaySyncs sets the time that each fsync of a placed member takes, including one in progress.
func (m *Member) DelaySyncs(delay time.Duration) {
	noError(os.WriteFile(m.DataDir+".next", fmt.Append(nil, delay.Milliseconds()), 0o600))
	noError(os.Rename(m.DataDir+".next", m.DataDir+".delay"))
}

// A GrayFault makes one member half work. Without a Path, it hangs the member's disk.
type GrayFault struct {
	Name     string
	AtLeader bool
	Path     Path
	// The directions that the Path impairs, as seen from the member, and whether only towards the leader.
	In, Out, OnlyLeader bool
}

// GrayFaults are those that a quorum can work around.
var GrayFaults = []GrayFault{
	{Name: "link", Path: Cut, In: true, Out: true, OnlyLeader: true},
	{Name: "link-in", Path: Cut, In: true, OnlyLeader: true},
	{Name: "link-out", Path: Cut, Out: true, OnlyLeader: true},
	{Name: "isolated", Path: Cut, In: true, Out: true},
	{Name: "isolated-in", Path: Cut, In: true},
	{Name: "isolated-out", Path: Cut, Out: true},
	{Name: "leader-isolated", AtLeader: true, Path: Cut, In: true, Out: true},
	{Name: "large-in", Path: Path{LosesLarge: true}, In: true, OnlyLeader: true},
	{Name: "large-out", Path: Path{LosesLarge: true}, Out: true},
	{Name: "leader-large-in", AtLeader: true, Path: Path{LosesLarge: true}, In: true},
	{Name: "leader-large-out", AtLeader: true, Path: Path{LosesLarge: true}, Out: true},
	{Name: "hung-disk"},
	{Name: "leader-hung-disk", AtLeader: true},
}

// FindGrayFault panics for an unknown name.
func FindGrayFault(name string) GrayFault {
	at := slices.IndexFunc(GrayFaults, func(fault GrayFault) bool { return fault.Name == name })
	Check(at >= 0, "unknown fault %q", name)
	return GrayFaults[at]
}

// Target returns the index of the member that the fault affects.
func (f GrayFault) Target(c *Cluster, leader int) int {
	if f.AtLeader {
		return leader
	}
	return (leader + 1) % len(c.Members)
}

// Inject starts the fault, and returns the function that ends it.
func (n *Network) Inject(f GrayFault, c *Cluster, leader int) (heal func()) {
	target := f.Target(c, leader)
	if f.Path == (Path{}) {
		c.Members[target].DelaySyncs(time.Hour)
		return func() { c.Members[target].DelaySyncs(0) }
	}
	selects := func(from, to int) bool {
		return (f.In && to == target || f.Out && from == target) && (!f.OnlyLeader || from == leader || to == leader)
	}
	n.Set(f.Path, selects)
	return func() { n.Set(Path{}, selects) }
}
