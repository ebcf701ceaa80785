// The lab's clients clientv3 and etcdctl, by the name under which this program runs. tests/lab/src/clients/library.rs describes the
// protocol.
package main

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"quorate/tests/harness"
)

const (
	tickKey        = "tick"
	quietKey       = "quiet"
	electionSource = "election"
	electionName   = "election/e"
	candidateKey   = electionName + "/1"
	callTimeout    = 5 * time.Second
)

// Large enough for the faults that lose large packets.
var loadValue = strings.Repeat("x", 2000)

type session interface {
	// open panics if it fails.
	open(copies, leaseSeconds int)
	call(method string) error
}

// A reporter is the name of a session.
type reporter string

func (r reporter) report(words ...any) {
	fmt.Println(r, strings.ReplaceAll(fmt.Sprintln(words...), "\n", " "))
}

func main() {
	sessions := map[reporter]session{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		name, command := reporter(words[0]), words[1]
		if command == "open" {
			sessions[name] = open(name, words[2:])
			continue
		}
		s := sessions[name]
		go func() {
			if err := s.call(command); err != nil {
				name.report("done", words[2], err)
			} else {
				name.report("done", words[2])
			}
		}()
	}
}

func open(name reporter, arguments []string) (s session) {
	endpoints := strings.Split(arguments[1], ",")
	if filepath.Base(os.Args[0]) == "etcdctl" {
		s = newToolSession(name, endpoints)
	} else {
		s = &goSession{Client: connect(endpoints), reporter: name}
	}
	go func() {
		defer func() {
			if failure := recover(); failure != nil {
				name.report("opened", failure)
			}
		}()
		s.open(must(strconv.Atoi(arguments[0])), must(strconv.Atoi(arguments[2])))
		name.report("opened")
	}()
	return s
}

func must[T any](value T, err error) T { return harness.Must(value, err) }

func noError(err error) { harness.Check(err == nil, "%v", err) }
