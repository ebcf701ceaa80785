package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"

	"quorate/tests/harness"
)

// The directory of the system under test.
var binDir = os.Getenv("LAB_BIN")

// A toolSession runs the long-lived commands of etcdctl, and one process for each call.
type toolSession struct {
	reporter
	flags []string
	// The first is the faulty member.
	endpoints []string
	// The destination of make-mirror, which has no fault.
	mirror *harness.Cluster
}

func newToolSession(name reporter, endpoints []string) *toolSession {
	s := &toolSession{reporter: name, endpoints: endpoints, mirror: harness.New(harness.Config{}, binDir+"/etcd")}
	s.flags = []string{"--endpoints=" + strings.Join(endpoints, ",")}
	for _, name := range []string{"CACERT", "CERT", "KEY", "USER"} {
		if value := os.Getenv("LAB_" + name); value != "" {
			s.flags = append(s.flags, "--"+strings.ToLower(name)+"="+value)
		}
	}
	return s
}

func (s *toolSession) command(arguments ...string) *exec.Cmd {
	return exec.Command(binDir+"/etcdctl", slices.Concat(s.flags, arguments)...)
}

func lastLine(output string) string {
	output = strings.TrimSpace(output)
	return output[strings.LastIndexByte(output, '\n')+1:]
}

func (s *toolSession) call(method string) error {
	arguments := []string{method, "load"}
	if method == "put" {
		arguments = append(arguments, loadValue)
	}
	if output, err := s.command(arguments...).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, lastLine(string(output)))
	}
	return nil
}

// follow passes on each line of a command, and reports its exit as the end of the stream.
func (s *toolSession) follow(stream string, command *exec.Cmd, onLine func(string)) {
	var errors strings.Builder
	command.Stderr = &errors
	lines := bufio.NewScanner(must(command.StdoutPipe()))
	noError(command.Start())
	go func() {
		for lines.Scan() {
			onLine(lines.Text())
		}
		err := command.Wait()
		s.report("ended", stream, err, lastLine(errors.String()))
	}()
}

func (s *toolSession) open(_, leaseSeconds int) {
	// etcd's commands use whichever member they reach first. Both systems must begin at the faulty one.
	for _, endpoint := range s.endpoints[1:] {
		host, _, _ := strings.Cut(strings.TrimPrefix(endpoint, "https://"), ":")
		noError(exec.Command("ip", "route", "add", "unreachable", host).Run())
		defer func() { noError(exec.Command("ip", "route", "delete", "unreachable", host).Run()) }()
	}
	for _, key := range []string{tickKey, quietKey} {
		s.watch(key, key, s.command())
	}
	s.report("stream", "observer", electionSource)
	s.follow("observer", s.command("elect", "--listen", electionName), func(line string) {
		if line != candidateKey {
			s.report("event", "observer", line)
		}
	})

	destination := s.mirror.Members[0]
	destination.Flags, destination.Env = []string{"--election-timeout=500"}, []string{"GOMAXPROCS=1"}
	s.mirror.Start()
	s.follow("mirror", s.command("make-mirror", "--prefix="+tickKey, "--dest-prefix="+tickKey, "--rev=2", destination.ClientURL), func(string) {})
	s.watch("mirror", tickKey, exec.Command(binDir+"/etcdctl", "--endpoints="+destination.ClientURL))

	ttl := fmt.Sprint(leaseSeconds)
	lease := strings.Fields(string(must(s.command("lease", "grant", ttl).Output())))[1]
	var holders sync.WaitGroup
	for _, arguments := range [][]string{{"lock", "--ttl=" + ttl, "held"}, {"elect", "led", "value"}, {"lease", "keep-alive", lease}} {
		holders.Add(1)
		var first sync.Once
		s.follow(arguments[0], s.command(arguments...), func(line string) {
			first.Do(func() {
				// It is "NAME/ID" or "lease ID keepalived".
				id := strings.Fields(strings.ReplaceAll(line, "/", " "))[1]
				s.report("lease", must(strconv.ParseInt(id, 16, 64)))
				holders.Done()
			})
		})
	}
	holders.Wait()
}

// watch starts at the first revision, because the command does not say when it is ready.
func (s *toolSession) watch(stream, key string, command *exec.Cmd) {
	command.Args = append(command.Args, "watch", "--rev=1", "--write-out=json", key)
	s.report("stream", stream, key)
	s.follow(stream, command, func(line string) {
		var response struct {
			Events   []struct{ Kv struct{ Version int } }
			Canceled bool
		}
		if json.Unmarshal([]byte(line), &response) != nil || len(response.Events) == 0 && !response.Canceled {
			s.report("empty", stream)
		}
		for _, event := range response.Events {
			s.report("event", stream, event.Kv.Version)
		}
	})
}
