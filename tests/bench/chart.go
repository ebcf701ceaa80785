package main

import (
	"bytes"
	"cmp"
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
)

const chartWidth = 720

// chart draws latency against load if the rows have such figures, and otherwise bars.
func chart(rows []row) []byte {
	var curves [2][]point
	for _, r := range rows {
		var rate int
		if _, err := fmt.Sscanf(r.name, latencyAtRate, &rate); err != nil {
			continue
		}
		for side, values := range r.values {
			if len(values) > 0 {
				curves[side] = append(curves[side], point{float64(rate), median(values)})
			}
		}
	}
	if len(curves[0]) == 0 {
		return barChart(rows)
	}
	return latencyChart(curves)
}

type drawing struct{ bytes.Buffer }

// newDrawing begins with a background, so that the chart is legible on a dark page, and with the legend.
func newDrawing(height, legendX int) *drawing {
	d := &drawing{}
	d.add(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="13" fill="#1f2328">`, chartWidth, height)
	d.add(`<rect width="100%%" height="100%%" rx="6" fill="#ffffff"/>`)
	for side, style := range sides {
		d.bar(legendX+90*side, 14, 15, style.color, style.name)
	}
	return d
}

func (d *drawing) add(format string, arguments ...any) { fmt.Fprintf(d, format+"\n", arguments...) }

func (d *drawing) bar(x, y int, length float64, color, label string) {
	d.add(`<rect x="%d" y="%d" width="%.0f" height="15" fill="%s"/><text x="%.0f" y="%d">%s</text>`, x, y, length, color, float64(x)+length+6, y+12, label)
}

func (d *drawing) text(x, y float64, anchor, text string) {
	d.add(`<text x="%.0f" y="%.0f" text-anchor="%s">%s</text>`, x, y, anchor, html.EscapeString(text))
}

func (d *drawing) end() []byte {
	d.add("</svg>")
	return d.Bytes()
}

// barChart draws a pair of bars per figure that both sides have, scaled to the larger one.
func barChart(rows []row) []byte {
	const left, barWidth, top, pitch = 230, 420, 48, 48
	rows = slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return !r.isComparable() })
	d := newDrawing(top+pitch*len(rows), left)
	for n, r := range rows {
		y, values := top+pitch*n, []float64{median(r.values[0]), median(r.values[1])}
		d.text(left-12, float64(y+21), "end", r.name)
		for side, value := range values {
			d.bar(left, y+17*side, barWidth*value/slices.Max(values), sides[side].color, number(value))
		}
	}
	return d.end()
}

type point struct{ rate, milliseconds float64 }

// latencyChart has a linear axis for the load, and a logarithmic one from 1 ms to 10 s for the latency.
func latencyChart(curves [2][]point) []byte {
	const height, left, right, top, bottom, decades = 400, 80, chartWidth - 30, 48, 345, 4
	byRate := func(a, b point) int { return cmp.Compare(a.rate, b.rate) }
	highest := slices.MaxFunc(slices.Concat(curves[0], curves[1]), byRate).rate
	step := math.Pow(10, math.Floor(math.Log10(highest)))
	if highest/step < 5 {
		step /= 2
	}
	maxRate := step * math.Ceil(highest/step)
	x := func(rate float64) float64 { return left + (right-left)*rate/maxRate }
	y := func(milliseconds float64) float64 {
		return bottom - (bottom-top)*min(max(math.Log10(milliseconds), 0), decades)/decades
	}

	d := newDrawing(height, left)
	level := func(milliseconds float64, style string) {
		d.add(`<path d="M%d %.0fH%d" %s/>`, left, y(milliseconds), right, style)
		d.text(left-8, y(milliseconds)+4, "end", number(milliseconds))
	}
	for decade := range decades + 1 {
		level(math.Pow10(decade), `stroke="#d8dee4"`)
	}
	level(float64(slowUpdate.Milliseconds()), `stroke="#cf222e" stroke-dasharray="5 4"`)
	for rate := 0.0; rate <= maxRate; rate += step {
		d.text(x(rate), bottom+20, "middle", number(rate))
	}
	d.text((left+right)/2, bottom+42, "middle", "requests per second")
	d.add(`<text transform="translate(22 %d) rotate(-90)" text-anchor="middle">p99 of updates (ms)</text>`, (top+bottom)/2)
	for side, curve := range curves {
		var line []string
		for _, p := range slices.SortedFunc(slices.Values(curve), byRate) {
			line = append(line, fmt.Sprintf("%.0f,%.0f", x(p.rate), y(p.milliseconds)))
			d.add(`<circle cx="%.0f" cy="%.0f" r="3" fill="%s"/>`, x(p.rate), y(p.milliseconds), sides[side].color)
		}
		d.add(`<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`, strings.Join(line, " "), sides[side].color)
	}
	return d.end()
}
