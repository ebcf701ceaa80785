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

// chart draws latency against load or time if the rows have such figures, and otherwise bars.
func chart(rows []row) []byte {
	if curves := curvesOf(rows, latencyAtRate); len(curves[0]) > 0 {
		p := newPlot(curves, "requests per second", "p99 of updates (ms)")
		p.level(float64(slowUpdate.Milliseconds()), `stroke="#cf222e" stroke-dasharray="5 4"`)
		return p.draw()
	}
	if curves := curvesOf(rows, latencyAtSecond); len(curves[0]) > 0 {
		p := newPlot(curves, "seconds since the compaction was requested", "p99 of each second's writes (ms)")
		took := rows[slices.IndexFunc(rows, func(r row) bool { return r.name == compactionTime })]
		for side, values := range took.values {
			seconds := median(values)
			p.bar(int(p.x(0)), plotTop+6+18*side, p.x(seconds)-p.x(0), sides[side].color, "")
			p.text(p.x(0)-6, float64(plotTop+18+18*side), "end", "compaction: "+number(seconds)+" s")
		}
		return p.draw()
	}
	return barChart(rows)
}

type point struct{ x, milliseconds float64 }

// curvesOf returns the medians of the figures whose names have this format, ordered by the number in the name.
func curvesOf(rows []row, format string) (curves [2][]point) {
	for _, r := range rows {
		var x int
		if _, err := fmt.Sscanf(r.name, format, &x); err != nil {
			continue
		}
		for side, values := range r.values {
			if len(values) > 0 {
				curves[side] = append(curves[side], point{float64(x), median(values)})
			}
		}
	}
	for _, curve := range curves {
		slices.SortFunc(curve, byX)
	}
	return curves
}

func byX(a, b point) int { return cmp.Compare(a.x, b.x) }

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

const plotLeft, plotRight, plotTop, plotBottom, decades = 80, chartWidth - 30, 48, 345, 4

// A plot has a linear horizontal axis, and a logarithmic one from 1 ms to 10 s for the latency.
type plot struct {
	*drawing
	curves   [2][]point
	from, to float64
}

func newPlot(curves [2][]point, xLabel, yLabel string) *plot {
	points := slices.Concat(curves[0], curves[1])
	lowest, highest := min(0, slices.MinFunc(points, byX).x), slices.MaxFunc(points, byX).x
	step := math.Pow(10, math.Floor(math.Log10(highest-lowest)))
	if (highest-lowest)/step < 5 {
		step /= 2
	}
	p := &plot{newDrawing(plotBottom+55, plotLeft), curves, step * math.Floor(lowest/step), step * math.Ceil(highest/step)}
	for decade := range decades + 1 {
		p.level(math.Pow10(decade), `stroke="#d8dee4"`)
	}
	for x := p.from; x <= p.to; x += step {
		p.text(p.x(x), plotBottom+20, "middle", number(x))
	}
	p.text((plotLeft+plotRight)/2, plotBottom+42, "middle", xLabel)
	p.add(`<text transform="translate(22 %d) rotate(-90)" text-anchor="middle">%s</text>`, (plotTop+plotBottom)/2, html.EscapeString(yLabel))
	return p
}

func (p *plot) x(value float64) float64 {
	return plotLeft + (plotRight-plotLeft)*(value-p.from)/(p.to-p.from)
}

func (p *plot) y(milliseconds float64) float64 {
	return plotBottom - (plotBottom-plotTop)*min(max(math.Log10(milliseconds), 0), decades)/decades
}

func (p *plot) level(milliseconds float64, style string) {
	p.add(`<path d="M%d %.0fH%d" %s/>`, plotLeft, p.y(milliseconds), plotRight, style)
	p.text(plotLeft-8, p.y(milliseconds)+4, "end", number(milliseconds))
}

func (p *plot) draw() []byte {
	for side, curve := range p.curves {
		var line []string
		for _, at := range curve {
			x, y := p.x(at.x), p.y(at.milliseconds)
			line = append(line, fmt.Sprintf("%.0f,%.0f", x, y))
			p.add(`<circle cx="%.0f" cy="%.0f" r="2.5" fill="%s"/>`, x, y, sides[side].color)
		}
		p.add(`<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`, strings.Join(line, " "), sides[side].color)
	}
	return p.end()
}
