package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"quorate/tests/data/contract"
)

type command struct {
	// Its words. NAME, REVISION, LEASE, LEARNER, OTHER, PEER and URL stand for what the stage holds.
	line string
	step
	input func(*stage) string
	// For a command that does not end: it is killed after this text, or once isDone returns true.
	until  string
	isDone func(*stage) bool
	// It runs for a fixed time of up to a minute, so only with the option checks.
	isLong bool
	// It would change the cluster for good, so its refusal is timed.
	isRefused bool
}

func text(input string) func(*stage) string { return func(*stage) string { return input } }

// prepareFile has the side's own etcdutl make what the offline commands work on.
func (s *stage) prepareFile() {
	for _, line := range []string{"etcdctl snapshot save file", "etcdutl snapshot restore file --data-dir=restored"} {
		if _, err := os.Stat(filepath.Join(s.dir, "restored")); err != nil {
			must(s.execute(command{line: line}))
		}
	}
}

func (s *stage) removeOutput() {
	s.prepareFile()
	noError(os.RemoveAll(filepath.Join(s.dir, "output")))
}

var offline = step{before: (*stage).removeOutput, isRare: true}

// commandLines has the order of methods.
var commandLines = []command{
	{line: "etcdctl __complete ge"},
	{line: "etcdctl completion bash"},
	{line: "etcdctl help"},
	{line: "etcdctl options"},
	{line: "etcdctl version"},
	{line: "etcdutl __complete sn"},
	{line: "etcdutl completion bash"},
	{line: "etcdutl help"},
	{line: "etcdutl version"},
	{line: "etcdctl snapshot save output", step: offline},
	{line: "etcdutl snapshot status file", step: offline},
	{line: "etcdutl snapshot restore file --data-dir=output", step: offline},
	{line: "etcdutl hashkv restored/member/snap/db", step: offline},
	{line: "etcdutl defrag --data-dir=restored", step: offline},
	{line: "etcdutl migrate --data-dir=restored --target-version=3.7", step: offline},
	{line: "etcdctl defrag", step: step{isRare: true}},
	{line: "etcdctl endpoint hashkv"},
	{line: "etcdctl endpoint health"},
	{line: "etcdctl endpoint status"},
	{line: "etcdctl alarm list"},
	{line: "etcdctl alarm disarm"},
	{line: "etcdctl downgrade validate 3.6"},
	{line: "etcdctl downgrade enable 3.4", isRefused: true},
	{line: "etcdctl downgrade cancel"},
	{line: "etcdctl get --prefix " + objects},
	{line: "etcdctl get --prefix --hex " + objects},
	{line: "etcdctl get --prefix --keys-only " + objects},
	{line: "etcdctl get value"},
	{line: "etcdctl watch --prefix --rev=1 " + objects, until: lastValue},
	{line: "etcdctl lease list"},
	{line: "etcdctl lease timetolive --keys 1"},
	{line: "etcdctl lease keep-alive --once 1"},
	{line: "etcdctl lease grant 3600"},
	{line: "etcdctl lease revoke LEASE", step: step{before: (*stage).holdKey}},
	{line: "etcdctl make-mirror --prefix=" + objects + " --dest-prefix=NAME/ URL", step: step{isRare: true}, isDone: func(s *stage) bool {
		return must(s.client.Get(background, s.name+"/~")).Count > 0
	}},
	{line: "etcdctl put NAME", input: func(s *stage) string { return s.value }},
	{line: "etcdctl txn", input: text("mod(\"value\") > \"0\"\n\nget value\nput other value\n\n\n")},
	{line: "etcdctl del --prev-kv NAME", step: step{before: (*stage).putValue}},
	{line: "etcdctl compaction REVISION", step: step{before: (*stage).putValue, isRare: true}},
	{line: "etcdctl lock NAME", until: firstResponse},
	{line: "etcdctl elect NAME proposal", until: firstResponse},
	{line: "etcdctl check perf", step: step{isRare: true}, isLong: true},
	{line: "etcdctl check datascale", step: step{isRare: true}, isLong: true},
	{line: "etcdctl auth status"},
	{line: "etcdctl user list"},
	{line: "etcdctl user get reader"},
	{line: "etcdctl role list"},
	{line: "etcdctl role get reader"},
	{line: "etcdctl user add NAME:" + password, step: step{isRare: true}},
	{line: "etcdctl user passwd --interactive=false reader", step: step{isRare: true}, input: text(password + "\n")},
	{line: "etcdctl user delete NAME", step: step{before: (*stage).addUser}},
	{line: "etcdctl user grant-role NAME reader", step: step{before: (*stage).addUser}},
	{line: "etcdctl user revoke-role NAME reader", step: step{before: (*stage).addUserWithRole}},
	{line: "etcdctl role add NAME"},
	{line: "etcdctl role delete NAME", step: step{before: (*stage).addRole}},
	{line: "etcdctl role grant-permission reader read NAME"},
	{line: "etcdctl role revoke-permission reader NAME", step: step{before: (*stage).addPermission}},
	{line: "etcdctl member list"},
	{line: "etcdctl member add NAME --learner --peer-urls=PEER", step: step{before: (*stage).removeLearner, isRare: true}},
	{line: "etcdctl member update LEARNER --peer-urls=PEER", step: step{before: (*stage).addLearner, isRare: true}},
	{line: "etcdctl member promote LEARNER", step: step{before: (*stage).startLearner, isRare: true}},
	{line: "etcdctl member remove LEARNER", step: step{before: (*stage).addLearner, isRare: true}},
	{line: "etcdctl move-leader OTHER", step: step{before: (*stage).lead, isRare: true}},
	{line: "etcdctl auth enable", step: step{before: (*stage).disableAuth, isRare: true}},
	{line: "etcdctl auth disable --user=root:" + password, step: step{before: (*stage).enableAuth, isRare: true}},
}

var runnableCommands = slices.DeleteFunc(append(contract.Rows("etcdctl-commands"), contract.Rows("etcdutl-commands")...),
	func(row map[string]string) bool { return row["runnable"] != "yes" })

func (c command) runs(row map[string]string) bool {
	return strings.HasPrefix(c.line+" ", row["command"]+" ")
}

// inEachFormat returns the command with each output format that the table of commands gives it.
func (c command) inEachFormat() (commands []command) {
	for format := range strings.SplitSeq(runnableCommands[slices.IndexFunc(runnableCommands, c.runs)]["output_formats"], ",") {
		formatted := c
		if format, _, _ = strings.Cut(format, "("); format != "" && format != "simple" {
			formatted.line += " -w " + format
		}
		commands = append(commands, formatted)
	}
	return commands
}

// commands measures the CPU time of the command's own process.
func commands(r run) (figures []figure) {
	s := newStage(r)
	defer s.Close()
	for _, plain := range commandLines {
		for _, c := range plain.inEachFormat() {
			if !isSelected(c.line) || c.isLong && !r.has("checks") {
				continue
			}
			progress("%s", c.line)
			once := func() float64 {
				milliseconds, err := s.execute(c)
				check((err != nil) == c.isRefused, "%s: the error is %v", c.line, err)
				return milliseconds
			}
			spent := s.repeat(c.step, once)
			name := c.line
			if c.isRefused {
				name += ", refused"
			}
			figures = append(figures, figure{name + " (ms)", median(spent)})
		}
	}
	return figures
}

func (s *stage) execute(c command) (milliseconds float64, err error) {
	hex := func(id any) string { return fmt.Sprintf("%x", id) }
	words := strings.Fields(strings.NewReplacer("NAME", s.name, "REVISION", fmt.Sprint(s.revision), "LEASE", hex(s.id), "LEARNER", hex(s.learner),
		"OTHER", hex(s.other), "PEER", s.peerURL, "URL", s.at.ClientURL).Replace(c.line))
	process := exec.Command(s.binary(words[0]), words[1:]...)
	var diagnostics bytes.Buffer
	process.Dir, process.Env, process.Stderr = s.dir, []string{"ETCDCTL_ENDPOINTS=" + s.at.ClientURL}, &diagnostics
	if c.input != nil {
		process.Stdin = strings.NewReader(c.input(s))
	}
	output := must(process.StdoutPipe())
	noError(process.Start())
	if c.isDone != nil {
		await(c.line+" is done", func() bool { return c.isDone(s) })
	} else {
		err = readUntil(output, c.until)
	}
	if c.until == "" && c.isDone == nil {
		err = process.Wait()
	} else {
		noError(process.Process.Kill())
		// Its error only reports the signal.
		_ = process.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%w: %s", err, &diagnostics)
	}
	return (process.ProcessState.UserTime() + process.ProcessState.SystemTime()).Seconds() * 1e3, err
}
