package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"quorate/tests/harness"
)

// A client is a library and its way to the cluster.
type client struct {
	name, library string
	// Without allMembers, the client or its proxy knows only the faulty member.
	allMembers bool
	proxy      proxy
	// The client uses the addresses 10.77.SUBNET.0/24. Subnet 0 is the harness's.
	subnet int
}

func (c client) String() string { return c.name }

// Python's etcd3 takes only one endpoint.
var allClients = []client{
	{name: "clientv3-one", library: "clientv3", subnet: 1},
	{name: "clientv3-all", library: "clientv3", subnet: 2, allMembers: true},
	{name: "nginx-one", library: "clientv3", subnet: 3, proxy: nginx},
	{name: "nginx-all", library: "clientv3", subnet: 4, allMembers: true, proxy: nginx},
	{name: "haproxy-tcp", library: "clientv3", subnet: 5, allMembers: true, proxy: haproxy("tcp", "")},
	{name: "haproxy-h2", library: "clientv3", subnet: 6, allMembers: true, proxy: haproxy("http", "proto h2")},
	{name: "jetcd-one", library: "jetcd", subnet: 7},
	{name: "jetcd-all", library: "jetcd", subnet: 8, allMembers: true},
	{name: "python-one", library: "python", subnet: 9},
	{name: "node-one", library: "node", subnet: 10},
	{name: "node-all", library: "node", subnet: 11, allMembers: true},
	{name: grpcProxy, library: "clientv3", subnet: 12, allMembers: true},
	{name: gateway, library: "clientv3", subnet: 13, allMembers: true},
	{name: etcdctl, library: etcdctl, subnet: 14, allMembers: true},
}

// Each system runs its own build of these clients.
const grpcProxy, gateway, etcdctl = "grpc-proxy", "gateway", "etcdctl"

func (c client) isShipped() bool {
	return c.name == grpcProxy || c.name == gateway || c.name == etcdctl
}

func ip(format string, args ...any) {
	arguments := fmt.Sprintf(format, args...)
	output, err := exec.Command("ip", strings.Fields(arguments)...).CombinedOutput()
	check(err == nil, "ip %s: %v: %s", arguments, err, output)
}

// addSubnet gives the client a source address of its own, because Quorate recognizes clients by it. Not every library can bind one.
// So each member gets an address in the client's subnet, and the kernel picks the matching source. The network of tests/suites/faults routes
// by the last byte alone.
func (c client) addSubnet() {
	ip("address add 10.77.%d.100/24 dev q100", c.subnet)
	for host := 1; host <= memberCount; host++ {
		ip("-netns m%d address add 10.77.%d.%[1]d/24 dev q%[1]d", host, c.subnet)
	}
}

// route starts the client's proxy, if it has one, and returns its endpoints, with the faulty member first. It also returns the number
// of members that the client's streams can reach.
func (c client) route(cluster *harness.Cluster, target, port int) (endpoints []string, members int) {
	members = 1
	if c.allMembers {
		members = memberCount
	}
	for offset := range members {
		endpoints = append(endpoints, fmt.Sprintf("10.77.%d.%d:%d", c.subnet, (target+offset)%memberCount+1, port))
	}
	switch {
	case c.name == grpcProxy:
		return []string{startGRPCProxy(cluster, cluster.Members[target], endpoints)}, members
	case c.name == gateway:
		// With the default delay, etcd's would not work again in time after a rolling restart.
		address, _ := startShipped(cluster, gateway, "--retry-delay=20s", "--endpoints="+strings.Join(endpoints, ","))
		return []string{memberURL(address)}, members
	case c.proxy == nil:
		return endpoints, members
	}
	address, file := cluster.ReserveAddress(), filepath.Join(cluster.Dir, c.name+".conf")
	config, command := c.proxy(file, address, endpoints)
	noError(os.WriteFile(file, []byte(config), 0o600))
	cluster.Spawn(c.name, command...).Await("listens", func() bool { return isListening(address) })
	return []string{address}, members
}

func startShipped(cluster *harness.Cluster, kind string, flags ...string) (address string, process *harness.Process) {
	address = cluster.ReserveAddress()
	process = cluster.Spawn(kind, append([]string{"env", singleThreadedGo, binDir + "/etcd", kind, "start", "--listen-addr=" + address}, flags...)...)
	process.Await("listens", func() bool { return isListening(address) })
	return address, process
}

// startGRPCProxy starts proxies until one uses the faulty member. Ours picks one member at random, and etcd's uses all in turn.
func startGRPCProxy(cluster *harness.Cluster, target *harness.Member, endpoints []string) (address string) {
	id := responders(target.ClientURL)[0]
	await("a proxy uses the faulty member", func() bool {
		var process *harness.Process
		address, process = startShipped(cluster, grpcProxy, append(endpointFlags(endpoints), "--advertise-client-url=")...)
		if slices.Contains(responders(address), id) {
			return true
		}
		process.Kill()
		return false
	})
	return address
}

// responders returns the member IDs in the responses to some reads.
func responders(endpoint string) (ids []uint64) {
	reader := connect(endpoint)
	defer reader.Close()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	for range 2 * memberCount {
		ids = append(ids, must(reader.Get(ctx, "load")).Header.MemberId)
	}
	return ids
}

// isListening does not connect, because that would advance a proxy's round robin past the faulty member.
func isListening(address string) bool {
	const listenState = "0A"
	port := must(net.ResolveTCPAddr("tcp", address)).Port
	return strings.Contains(string(must(os.ReadFile("/proc/net/tcp"))), fmt.Sprintf(":%04X 00000000:0000 %s", port, listenState))
}

// A proxy returns the content of its configuration file, and its command.
type proxy func(file, address string, upstreams []string) (config string, command []string)

func nginx(file, address string, upstreams []string) (string, []string) {
	config := fmt.Sprintf(`daemon off; master_process off; pid %[1]s.pid; events {}
http {
  access_log off;
  client_body_temp_path %[1]s.tmp; proxy_temp_path %[1]s.tmp; fastcgi_temp_path %[1]s.tmp; uwsgi_temp_path %[1]s.tmp; scgi_temp_path %[1]s.tmp;
  upstream members { server %[2]s; }
  server {
    listen %[3]s http2;
    client_body_timeout 1h;
    location / { grpc_pass grpc://members; grpc_read_timeout 1h; grpc_send_timeout 1h; }
  }
}
`, file, strings.Join(upstreams, "; server "), address)
	return config, []string{"nginx", "-p", filepath.Dir(file), "-e", "stderr", "-c", file}
}

// haproxy balances connections in the mode tcp, and calls in the mode http.
func haproxy(mode, protocol string) proxy {
	return func(file, address string, upstreams []string) (string, []string) {
		config := fmt.Sprintf(`global
  maxconn 200
  nbthread 1
listen members
  mode %s
  bind %s %s
  balance roundrobin
  timeout connect 5s
  timeout client 1h
  timeout server 1h
`, mode, address, protocol)
		for index, upstream := range upstreams {
			config += fmt.Sprintf("  server s%d %s check %s\n", index, upstream, protocol)
		}
		return config, []string{"haproxy", "-db", "-f", file}
	}
}
