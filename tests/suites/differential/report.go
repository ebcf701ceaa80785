package main

import (
	"fmt"
	"slices"
	"strings"
)

// The table of failed calls also shows when this client's last one started.
const timedClient = "clientv3-all"

// cells returns the outcome of each valid run.
func (s *system) cells(f fault, clientName string) (cells []cell) {
	for _, r := range s.results {
		if c, ok := r.Cells[clientName]; ok && r.Fault == f.Name {
			cells = append(cells, c)
		}
	}
	return cells
}

// A sample holds one count of each run, in ascending order.
type sample []int

func (s *system) sample(f fault, c client, kind int) (counts sample) {
	for _, cell := range s.cells(f, c.name) {
		counts = append(counts, cell.Counts[kind])
	}
	slices.Sort(counts)
	return counts
}

func (s sample) median() int  { return s[len(s)/2] }
func (s sample) highest() int { return s[len(s)-1] }

// limit is the highest count plus the spread of the runs.
func (s sample) limit() int { return s.highest() + s.highest() - s[0] }

func (s sample) isWorseThan(reference sample) bool {
	return len(s) > 0 && len(reference) > 0 && s.median() > reference.limit()
}

func (s sample) medianText() string {
	if len(s) == 0 {
		return "-"
	}
	return fmt.Sprint(s.median())
}

// example describes the harm in the run that had most of it.
func (s *system) example(f fault, c client, kind int) string {
	return slices.MaxFunc(s.cells(f, c.name), func(a, b cell) int { return a.Counts[kind] - b.Counts[kind] }).Examples[kind]
}

// lastFailure returns the latest start of a failed call in any run.
func (s *system) lastFailure(f fault) string {
	var starts []float64
	for _, c := range s.cells(f, timedClient) {
		if c.Counts[failedCalls] > 0 {
			starts = append(starts, c.LastFailure)
		}
	}
	if len(starts) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f", slices.Max(starts))
}

type comparison struct {
	faults  []fault
	clients []client
}

func printRow(cells []string) { fmt.Printf("|%s|\n", strings.Join(cells, "|")) }

func (c comparison) printTables() {
	fmt.Println("Each cell is ours/etcd, the median of the runs. Bold is worse than etcd. Rows with only zeros are left out.")
	for kind, name := range harmNames {
		header := append([]string{name}, names(c.clients)...)
		isTimed := kind == failedCalls && slices.Contains(header, timedClient)
		if isTimed {
			header = append(header, timedClient+": last failed call started (s)")
		}
		var rows [][]string
		for _, f := range c.faults {
			row, hasHarm := c.row(f, kind)
			if isTimed {
				last := ours.lastFailure(f) + "/" + etcd.lastFailure(f)
				row, hasHarm = append(row, last), hasHarm || last != "-/-"
			}
			if hasHarm {
				rows = append(rows, row)
			}
		}
		fmt.Println()
		if len(rows) == 0 {
			fmt.Printf("No %s.\n", name)
			continue
		}
		printRow(header)
		printRow(slices.Repeat([]string{"-"}, len(header)))
		for _, row := range rows {
			printRow(row)
		}
	}
}

func (c comparison) row(f fault, kind int) (row []string, hasHarm bool) {
	row = []string{f.Name}
	for _, client := range c.clients {
		our, their := ours.sample(f, client, kind), etcd.sample(f, client, kind)
		text := our.medianText() + "/" + their.medianText()
		hasHarm = hasHarm || strings.ContainsAny(text, "123456789")
		if our.isWorseThan(their) {
			text = "**" + text + "**"
		}
		row = append(row, text)
	}
	return row, hasHarm
}

// printVerdict returns the number of counts that are worse than etcd's.
func (c comparison) printVerdict() int {
	var worse, outliers []string
	compared := 0
	for _, f := range c.faults {
		for _, client := range c.clients {
			for kind, name := range harmNames {
				our, their := ours.sample(f, client, kind), etcd.sample(f, client, kind)
				if len(our) == 0 || len(their) == 0 {
					continue
				}
				compared++
				line := fmt.Sprintf("%v, %v, %s: ours %v, etcd %v (%s)", f, client, name, our, their, ours.example(f, client, kind))
				if our.isWorseThan(their) {
					worse = append(worse, line)
				} else if our.highest() > their.limit() {
					outliers = append(outliers, line)
				}
			}
		}
	}
	printList("Worse than etcd:", worse)
	printList("Worse only in a minority of runs, which does not fail the test:", outliers)
	fmt.Printf("\n%d of %d counts are worse than etcd's.\n", len(worse), compared)
	return len(worse)
}

// printLateFailures returns the number of runs in which our gRPC proxy failed a call long after one member's fault began.
func (c comparison) printLateFailures() int {
	const limitSeconds = 10
	var late []string
	runs, latest := 0, 0.0
	for _, f := range c.faults {
		if f.Name == rollingRestartName {
			continue
		}
		for _, run := range ours.cells(f, grpcProxy) {
			runs, latest = runs+1, max(latest, run.LastFailure)
			if run.LastFailure >= limitSeconds {
				late = append(late, fmt.Sprintf("%v: at %.1f s", f, run.LastFailure))
			}
		}
	}
	if runs > 0 {
		fmt.Printf("In %d runs, no call through our gRPC proxy failed that started over %.1f s after the fault.\n", runs, latest)
	}
	printList(fmt.Sprintf("Calls through it failed after %d s:", limitSeconds), late)
	return len(late)
}

// printProblems returns the number of invalid runs and of faults that lack results.
func (c comparison) printProblems() int {
	var problems []string
	for _, s := range []*system{ours, etcd} {
		for _, f := range c.faults {
			for _, r := range s.results {
				if r.Fault == f.Name && r.Problem != "" {
					problems = append(problems, fmt.Sprintf("%v, %s: %s", f, s.name, r.Problem))
				}
			}
			missing := slices.DeleteFunc(names(c.clients), func(name string) bool { return len(s.cells(f, name)) > 0 })
			if s.isSelected() && len(missing) > 0 {
				problems = append(problems, fmt.Sprintf("%v, %s: no result for %v", f, s.name, missing))
			}
		}
	}
	printList("The comparison is incomplete:", problems)
	return len(problems)
}

func printList(title string, lines []string) {
	if len(lines) > 0 {
		fmt.Printf("\n%s\n\n- %s\n", title, strings.Join(lines, "\n- "))
	}
}
