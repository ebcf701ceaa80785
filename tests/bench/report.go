package main

import (
	"fmt"
	"math"
	"slices"
)

const tableHead = `| scenario | figure | etcd | Quorate | ratio | min ratio | max ratio |
| --- | --- | ---: | ---: | ---: | ---: | ---: |
`

var sides = [2]struct{ name, color string }{{"etcd", "#9aa4b2"}, {"Quorate", "#1f6feb"}}

// A row holds a figure of every round, for etcd and for Quorate.
type row struct {
	name   string
	values [2][]float64
}

// isComparable is false for a figure that a round lacks on one side, or that is 0 for etcd.
func (r row) isComparable() bool {
	return len(r.values[0]) == len(r.values[1]) && slices.Min(r.values[0]) > 0
}

func (r row) ratios() (ratios []float64) {
	for round, ours := range r.values[1] {
		ratios = append(ratios, ours/r.values[0][round])
	}
	return ratios
}

func percentile(values []float64, percent int) float64 {
	check(len(values) > 0, "no request succeeded")
	return slices.Sorted(slices.Values(values))[min(len(values)*percent/100, len(values)-1)]
}

func median(values []float64) float64 { return percentile(values, 50) }

func mean(values []float64) (result float64) {
	for _, value := range values {
		result += value / float64(len(values))
	}
	return result
}

// number has about three significant digits.
func number(value float64) string {
	switch {
	case value >= 100 || value == math.Trunc(value):
		return fmt.Sprintf("%.0f", value)
	case value >= 10:
		return fmt.Sprintf("%.1f", value)
	default:
		return fmt.Sprintf("%.2f", value)
	}
}

func printRows(scenario string, rows []row) {
	for _, r := range rows {
		medians, ratios := [2]string{}, "| |"
		for side, values := range r.values {
			if len(values) > 0 {
				medians[side] = number(median(values))
			}
		}
		if r.isComparable() {
			all := r.ratios()
			ratios = fmt.Sprintf("%.2f | %.2f | %.2f", median(all), slices.Min(all), slices.Max(all))
		}
		fmt.Printf("| `%s` | %s | %s | %s | %s |\n", scenario, r.name, medians[0], medians[1], ratios)
	}
}
