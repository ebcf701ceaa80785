package main

import (
	"bytes"
	"fmt"
	"html"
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

// printRows gives no ratios for a figure that only Quorate has, or that is 0 for etcd.
func printRows(scenario string, rows []row) {
	for _, r := range rows {
		medians, ratios := [2]string{}, "| |"
		for side, values := range r.values {
			if len(values) > 0 {
				medians[side] = number(median(values))
			}
		}
		if len(r.values[0]) == len(r.values[1]) && slices.Min(r.values[0]) > 0 {
			all := r.ratios()
			ratios = fmt.Sprintf("%.2f | %.2f | %.2f", median(all), slices.Min(all), slices.Max(all))
		}
		fmt.Printf("| `%s` | %s | %s | %s | %s |\n", scenario, r.name, medians[0], medians[1], ratios)
	}
}

// chart draws a pair of bars per figure, scaled to the larger one. It has a background, so that it is legible on a dark page.
func chart(rows []row) []byte {
	const width, left, barWidth, top, pitch = 720, 230, 420, 48, 48
	var out bytes.Buffer
	fmt.Fprintf(&out, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="13" fill="#1f2328">`+"\n",
		width, top+pitch*len(rows))
	fmt.Fprintln(&out, `<rect width="100%" height="100%" rx="6" fill="#ffffff"/>`)
	bar := func(x, y int, length float64, color, label string) {
		fmt.Fprintf(&out, `<rect x="%d" y="%d" width="%.0f" height="15" fill="%s"/><text x="%.0f" y="%d">%s</text>`+"\n",
			x, y, length, color, float64(x)+length+6, y+12, label)
	}
	for side, style := range sides {
		bar(left+90*side, 14, 15, style.color, style.name)
	}
	for n, r := range rows {
		y, values := top+pitch*n, []float64{median(r.values[0]), median(r.values[1])}
		fmt.Fprintf(&out, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", left-12, y+21, html.EscapeString(r.name))
		for side, value := range values {
			bar(left, y+17*side, barWidth*value/slices.Max(values), sides[side].color, number(value))
		}
	}
	fmt.Fprintln(&out, "</svg>")
	return out.Bytes()
}
