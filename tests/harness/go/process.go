package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// A Process is a member, or an auxiliary program of a cluster.
type Process struct {
	name, log string
	command   *exec.Cmd
	wrapped   bool
	exited    chan struct{}
}

// startWatchdog starts the leader of the cluster's process group. It kills the group when its pipe closes, which also happens if this
// process is killed. A parent-death signal would miss the children of wrappers.
func (c *Cluster) startWatchdog() {
	// The kernel sends SIGHUP to an orphaned group that has a frozen process.
	watchdog := exec.Command("sh", "-c", "trap '' HUP; read -r _; kill -KILL 0")
	watchdog.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe := Must(watchdog.StdinPipe())
	noError(watchdog.Start())
	c.processGroup = watchdog.Process.Pid
	c.Cleanup(func() {
		pipe.Close()
		_ = watchdog.Wait()
	})
}

// Spawn starts a program in the cluster's directory, and appends its output to NAME.log.
//
// Processes inherit only PATH, so that the caller's ETCD_* settings, proxies and cloud credentials cannot affect a test.
func (c *Cluster) Spawn(name string, command ...string) *Process {
	return c.spawn(name, nil, command, false)
}

func (c *Cluster) spawn(name string, env, command []string, wrapped bool) *Process {
	p := &Process{name: name, log: filepath.Join(c.LogDir, name+".log"), wrapped: wrapped, exited: make(chan struct{})}
	log := Must(os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer log.Close()
	p.command = exec.Command(command[0], command[1:]...)
	p.command.Dir, p.command.Stdout, p.command.Stderr = c.Dir, log, log
	p.command.Env = slices.Concat([]string{"PATH=" + os.Getenv("PATH")}, env)
	p.command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: c.processGroup}
	noError(p.command.Start())
	go func() {
		defer close(p.exited)
		_ = p.command.Wait()
		if p.hasCrashed() {
			c.mutex.Lock()
			defer c.mutex.Unlock()
			c.crashes = append(c.crashes, fmt.Sprintf("%s crashed (%v); its log ends with:\n%s", name, p.command.ProcessState, p.logTail()))
		}
	}()
	c.Cleanup(p.Kill)
	return p
}

// hasCrashed reports whether a signal that no test sends has ended the process. A panic in Quorate ends with SIGABRT.
func (p *Process) hasCrashed() bool {
	status := p.command.ProcessState.Sys().(syscall.WaitStatus)
	return status.Signaled() && slices.Contains([]syscall.Signal{syscall.SIGABRT, syscall.SIGSEGV, syscall.SIGBUS, syscall.SIGILL}, status.Signal())
}

func (p *Process) logTail() []byte {
	log, _ := os.ReadFile(p.log)
	return log[max(0, len(log)-4000):]
}

// PID identifies the program itself, not its wrapper.
func (p *Process) PID() int {
	pid := p.command.Process.Pid
	if p.wrapped && !p.Exited() {
		for _, list := range Must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))) {
			if children, _ := os.ReadFile(list); len(children) > 0 {
				return Must(strconv.Atoi(strings.Fields(string(children))[0]))
			}
		}
	}
	return pid
}

// Exited reports whether the process, including any wrapper, has exited.
func (p *Process) Exited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Signal does nothing if the process has exited.
func (p *Process) Signal(signal syscall.Signal) {
	if pid := p.PID(); pid != p.command.Process.Pid {
		_ = syscall.Kill(pid, signal)
	} else {
		_ = p.command.Process.Signal(signal)
	}
}

// Kill sends SIGKILL, and waits for the exit.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)
	<-p.exited
}

// Stop sends SIGTERM, and waits for the exit. It returns the exit status, or -1 if a signal ended the process.
func (p *Process) Stop() int {
	p.Signal(syscall.SIGTERM)
	Await(p.name+" exits", p.Exited)
	return p.command.ProcessState.ExitCode()
}

// Freeze suspends the process until Thaw.
func (p *Process) Freeze() {
	p.checkRunning()
	p.Signal(syscall.SIGSTOP)
}

// Thaw resumes a frozen process.
func (p *Process) Thaw() { p.Signal(syscall.SIGCONT) }

// Await is like the function [Await], but fails as soon as the process exits, and shows the end of its log on failure.
func (p *Process) Await(what string, condition func() bool) {
	defer func() {
		if failure := recover(); failure != nil {
			panic(fmt.Sprintf("%v; its log ends with:\n%s", failure, p.logTail()))
		}
	}()
	Await(p.name+" "+what, func() bool {
		p.checkRunning()
		return condition()
	})
}

func (p *Process) checkRunning() {
	if p.Exited() {
		panic(fmt.Sprintf("%s has exited (%v)", p.name, p.command.ProcessState))
	}
}
