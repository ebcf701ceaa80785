package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
)

// A library is a process that runs the clients of one library, for all trials of a worker. It only reports what it sees; a [session]
// does the counting.
//
// Each line of its input and output begins with the name of a session. The commands are:
//
//	open COPIES ENDPOINT,...  connect, open the streams, and keep a lease of 10 s alive. A library that balances streams in turn opens
//	                          COPIES of each, so that every member gets one
//	put NUMBER, get NUMBER    write 2000 bytes to the key "load", or read it, with a timeout of 5 s
//	close
//
// The reports are:
//
//	opened [ERROR]
//	done NUMBER [ERROR]
//	stream STREAM SOURCE      it watches the key "tick" or "quiet", or observes the "election"
//	event STREAM NUMBER       the key's version, or the proclaimed value
//	empty STREAM              a watch response without events, which it did not ask for
//	ended STREAM REASON
//	lease ID, lost ID
type library struct {
	name, log string
	input     io.Writer
	sessions  sync.Map
	exited    atomic.Bool
}

func startLibrary(name, logDir string) *library {
	dir := must(filepath.Abs(*installed))
	var command *exec.Cmd
	switch name {
	case "clientv3", "etcdctl":
		command = exec.Command(must(os.Executable()), "-serve="+name, fmt.Sprint("-tls=", *useTLS), fmt.Sprint("-passwords=", *usePasswords))
	case "jetcd":
		// The optimizing compiler would take more CPU time than the test.
		command = exec.Command("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx256m",
			"-Djava.io.tmpdir="+os.TempDir(), "-cp", dir+"/classes:"+dir+"/jars/*", "Client")
	case "python":
		command = exec.Command(dir+"/venv/bin/python", dir+"/client.py")
	case "node":
		command = exec.Command("node", dir+"/node/client.js")
	}
	l := &library{name: name, log: filepath.Join(logDir, fmt.Sprintf("%s.%d.log", name, *workerID))}
	// gRPC would obey the caller's proxy settings.
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + os.TempDir(), singleThreadedGo}
	command.Stderr = must(os.Create(l.log))
	l.input = must(command.StdinPipe())
	reports := bufio.NewScanner(must(command.StdoutPipe()))
	noError(command.Start())
	go func() {
		for reports.Scan() {
			name, report, _ := strings.Cut(reports.Text(), " ")
			if s, ok := l.sessions.Load(name); ok {
				s.(*session).receive(report)
			}
		}
		l.exited.Store(true)
	}()
	return l
}

// send ignores errors, which checkRunning explains better.
func (l *library) send(words ...any) { _, _ = fmt.Fprintln(l.input, words...) }

func (l *library) checkRunning() {
	if l.exited.Load() {
		log := must(os.ReadFile(l.log))
		panic(fmt.Sprintf("the %s client has exited; its log ends with:\n%s", l.name, log[max(0, len(log)-2000):]))
	}
}
