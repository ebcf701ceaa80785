// Command cluster exposes the harness to tests in other languages. Its clients are in tests/harness/cluster.
//
// It reads one JSON request per line, and writes one JSON response per line, which has "error" if the request failed. The first
// request creates the cluster. When standard input closes, the command abandons any request, kills the members and exits.
//
//	op         fields                                 response
//	create     size, dir, name_prefix, tls, relays    dir, initial_cluster, members
//	reserve                                           address
//	start      member, binary, flags, env, wrapper
//	ready      member
//	stop       member                                 status
//	impair     member, source, delay_seconds, cut
//	kill, freeze, thaw, partition, heal: member
//
// Members are given by index. Package harness documents the operations.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"quorate/tests/harness"
)

type request struct {
	Op string

	Size        int
	Dir         string
	NamePrefix  string `json:"name_prefix"`
	TLS, Relays bool

	Member         int
	Binary         string
	Flags, Wrapper []string
	Env            map[string]string

	Source       *int
	DelaySeconds float64 `json:"delay_seconds"`
	Cut          bool
}

type object = map[string]any

var cluster atomic.Pointer[harness.Cluster]

var simpleOperations = map[string]func(*harness.Member){
	"ready":     (*harness.Member).AwaitReady,
	"kill":      (*harness.Member).Kill,
	"freeze":    (*harness.Member).Freeze,
	"thaw":      (*harness.Member).Thaw,
	"partition": (*harness.Member).Partition,
	"heal":      (*harness.Member).Heal,
}

func main() {
	exit := make(chan os.Signal, 1)
	signal.Notify(exit, syscall.SIGINT, syscall.SIGTERM)
	// A response to a client that has exited must not end this process before the cleanup. Members would inherit signal.Ignore.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	// Reading continues during a request, to notice at once that the client has exited.
	lines := make(chan []byte, 64)
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			lines <- bytes.Clone(input.Bytes())
		}
		exit <- syscall.SIGTERM
	}()
	go func() {
		for line := range lines {
			fmt.Printf("%s\n", harness.Must(json.Marshal(respond(line))))
		}
	}()
	<-exit
	if c := cluster.Load(); c != nil {
		c.Close()
	}
}

func respond(line []byte) (response object) {
	defer func() {
		if failure := recover(); failure != nil {
			response = object{"error": fmt.Sprint(failure)}
		}
	}()
	var r request
	decoder := json.NewDecoder(bytes.NewReader(line))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(&r)
	harness.Check(err == nil, "invalid request: %v", err)
	c := cluster.Load()
	harness.Check((r.Op == "create") == (c == nil), "the first request, and no other, must be create")
	switch r.Op {
	case "create":
		return create(r)
	case "reserve":
		return object{"address": c.ReserveAddress()}
	case "start":
		m := c.Members[r.Member]
		m.Binary, m.Flags, m.Wrapper, m.Env = r.Binary, r.Flags, r.Wrapper, nil
		for name, value := range r.Env {
			m.Env = append(m.Env, name+"="+value)
		}
		m.Start()
	case "stop":
		return object{"status": c.Members[r.Member].Stop()}
	case "impair":
		harness.Check(c.Relays, "impair needs a cluster with relays")
		var source *harness.Member
		if r.Source != nil {
			source = c.Members[*r.Source]
		}
		c.Members[r.Member].Relay.Impair(source, harness.Link{Delay: time.Duration(r.DelaySeconds * float64(time.Second)), Cut: r.Cut})
	default:
		harness.Check(simpleOperations[r.Op] != nil, "unknown op %q", r.Op)
		simpleOperations[r.Op](c.Members[r.Member])
	}
	return object{}
}

func create(r request) object {
	config := harness.Config{Dir: r.Dir, NamePrefix: r.NamePrefix, Relays: r.Relays}
	if r.TLS {
		config.TLS = &harness.Certificate{}
	}
	c := harness.New(config, make([]string, r.Size)...)
	cluster.Store(c)
	members := []object{}
	for _, m := range c.Members {
		members = append(members, object{"name": m.Name, "client_url": m.ClientURL, "peer_url": m.PeerURL, "data_dir": m.DataDir})
	}
	return object{"dir": c.Dir, "initial_cluster": c.InitialCluster(), "members": members}
}
