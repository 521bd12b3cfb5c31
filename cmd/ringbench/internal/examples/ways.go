package examples

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/bench/chart"
)

// The benchmark of "ringbench codecs": it trains the language model over slow links, once for each Way
// of reducing traffic, and compares test loss, time and bytes sent.

// A Way is a method of reducing traffic: a codec, optionally combined with local steps.
type Way struct {
	Codec string
	Local int // local steps between two all-reduces; 0: none
}

// ParseWay parses a codec name, optionally followed by "+" and a number of local steps:
// "int8", "int8+50", "+50".
func ParseWay(s string) (w Way, err error) {
	name, local, rounds := strings.Cut(s, "+")
	if w.Codec, err = compress.Read(cmp.Or(name, "raw")); err != nil || !rounds {
		return w, err
	}
	if w.Local, err = strconv.Atoi(local); err != nil || w.Local < 2 {
		return w, fmt.Errorf("%q: expected at least 2 steps after the plus sign, as in int8+50", s)
	}
	return w, nil
}

func (w Way) String() string {
	if w.Local == 0 {
		return w.Codec
	}
	return w.Codec + "+" + strconv.Itoa(w.Local)
}

// A Moment is a point of the learning curve.
type Moment struct {
	Step    uint64  `json:"step"`
	Seconds float64 `json:"seconds"`
	Sent    float64 `json:"sent"` // bytes, by one peer
	Bits    float64 `json:"bits"` // training loss, in bits per character
}

// A Lesson is the result of training the language model by one Way.
type Lesson struct {
	Way      string   `json:"way"`
	Size     int      `json:"np"`
	TestBits float64  `json:"test_bits"` // loss on held-out text, in bits per character
	Seconds  float64  `json:"seconds"`
	Sent     float64  `json:"sent"` // bytes, by one peer
	Rate     float64  `json:"characters_per_second"`
	Course   []Moment `json:"course"` // the learning curve
}

// Learn trains the language model with the given number of peers and Way. line describes the
// emulated slow link, in the syntax of elastic.Config.Link.
func (r Run) Learn(ctx context.Context, peers int, line string, w Way) (Lesson, error) {
	dir, err := os.MkdirTemp("", "ringbench-codecs-")
	if err != nil {
		return Lesson{}, err
	}
	defer os.RemoveAll(dir)
	course := filepath.Join(dir, "course")
	args := []string{"-n", strconv.Itoa(peers), "-codec", w.Codec, "-local", strconv.Itoa(max(w.Local, 1)), "-restart", "never"}
	if line != "" {
		args = append(args, "-link", line)
	}
	out, err := r.output(ctx, r.Ringrun, append(append(args, r.Program, "-course", course), r.args()...))
	if err != nil {
		return Lesson{}, err
	}
	l := Lesson{Way: w.String(), Size: peers}
	if err := summary(out, &l); err != nil {
		return l, fmt.Errorf("%s: %w", r.Program, err)
	}
	f, err := os.Open(course)
	if err != nil {
		return l, err
	}
	defer f.Close()
	for d := json.NewDecoder(f); ; {
		var m Moment
		if err := d.Decode(&m); errors.Is(err, io.EOF) {
			return l, nil
		} else if err != nil {
			return l, err
		}
		l.Course = append(l.Course, m)
	}
}

// LessonHeader writes the table header for Lesson.WriteRow.
func LessonHeader(w io.Writer) {
	fmt.Fprintf(w, "#%15s %6s %10s %9s %9s %9s %9s\n", "way", "peers", "test bits", "loss", "MB sent", "seconds", "chars/s")
}

// WriteRow writes one line of the table. The loss column is relative to first.
func (l Lesson) WriteRow(w io.Writer, first Lesson) {
	fmt.Fprintf(w, " %15s %6d %10.3f %+8.1f%% %9.2f %9.1f %9.0f\n",
		l.Way, l.Size, l.TestBits, 100*(l.TestBits/first.TestBits-1), l.Sent/1e6, l.Seconds, l.Rate)
}

// PlotLessons plots the training loss over time into file, and over the bytes sent per peer into a
// second file, whose name it returns.
func PlotLessons(file string, lessons []Lesson) (second string, err error) {
	ext := filepath.Ext(file)
	second = strings.TrimSuffix(file, ext) + "-bytes" + ext
	time := chart.Chart{Title: "Learning", X: "seconds", Y: "bits a character", LogX: true}
	bytes := chart.Chart{Title: "Learning", X: "MB sent by one peer", Y: "bits a character", LogX: true}
	for _, l := range lessons {
		for _, m := range l.Course {
			time.Add(l.Way, chart.Point{X: m.Seconds, Y: m.Bits}, "")
			bytes.Add(l.Way, chart.Point{X: m.Sent / 1e6, Y: m.Bits}, "")
		}
	}
	return second, errors.Join(time.Save(file), bytes.Save(second))
}
