package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Large enough for the faults that lose large packets.
var loadValue = strings.Repeat("x", 2000)

// A servedSession is the other side of the protocol of [library], for the libraries that this program runs itself.
type servedSession interface {
	// open panics if it fails.
	open(copies int)
	call(method string) error
	close()
}

// A reporter is the name of a session.
type reporter string

func (r reporter) report(words ...any) {
	fmt.Println(r, strings.ReplaceAll(fmt.Sprintln(words...), "\n", " "))
}

func serveLibrary(library string) {
	sessions := map[reporter]servedSession{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		name, command := reporter(words[0]), words[1]
		switch s := sessions[name]; command {
		case "open":
			endpoints := strings.Split(words[3], ",")
			if library == "etcdctl" {
				s = newToolSession(name, endpoints)
			} else {
				s = goSession{connect(endpoints...), name}
			}
			sessions[name] = s
			go func() {
				defer func() {
					if failure := recover(); failure != nil {
						name.report("opened", failure)
					}
				}()
				s.open(must(strconv.Atoi(words[2])))
				name.report("opened")
			}()
		case "close":
			go s.close()
			delete(sessions, name)
		default:
			go func() {
				if err := s.call(command); err != nil {
					name.report("done", words[2], err)
				} else {
					name.report("done", words[2])
				}
			}()
		}
	}
}
