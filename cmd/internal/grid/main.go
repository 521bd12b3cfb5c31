// Grid checks the options that trade accuracy for traffic. It trains a small classifier of digits with each of them,
// for several optimizers and numbers of peers, and compares its accuracy with that of training without the option.
//
//	go run ./cmd/internal/grid -mnist DIR
//
// It fails if a run loses more than two points without a warning that names the option. The peers are goroutines
// that use package loop, and count as different hosts.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/allreduce/compress"
)

// tolerance is the accuracy, in percentage points, that an option may cost without a warning.
const tolerance = 2

// A grid has a row for each set of options, and a column for each optimizer with each number of peers.
type grid struct {
	task
	rows       []string
	optimizers []string
	peers      []int
	verbose    bool
}

func main() {
	g, err := parse(os.Args[1:])
	if err == nil {
		err = g.run(context.Background(), os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "grid:", err)
		os.Exit(1)
	}
}

// parse returns the grid that a command line describes.
func parse(args []string) (grid, error) {
	var g grid
	f := flag.NewFlagSet("grid", flag.ExitOnError)
	mnist := f.String("mnist", "", "the `DIR` with t10k-images-idx3-ubyte.gz and t10k-labels-idx1-ubyte.gz (default: generate digits)")
	optimizers := f.String("optimizers", "sgd,momentum,adamw", "the `NAMES` of the optimizers")
	peers := f.String("n", "2,8", "the `NUMBERS` of peers")
	f.IntVar(&g.epochs, "epochs", 10, "train for `N` epochs")
	f.Uint64Var(&g.seed, "seed", 1, "the `SEED` of the weights and of the order of samples")
	f.Float64Var(&g.rateScale, "lr-scale", 1, "multiply all learning rates by this `FACTOR`")
	f.BoolVar(&g.hidesLoss, "hide-loss", false, "train as a program that does not register its loss")
	f.BoolVar(&g.verbose, "v", false, "print the warnings")
	f.Func("row", "try these `OPTIONS`, such as '-local 8 -codec int8'; may be repeated (default: each option alone)", func(row string) error {
		g.rows = append(g.rows, row)
		_, err := configOf(row)
		return err
	})
	if err := f.Parse(args); err != nil {
		return grid{}, err
	}

	if f.NArg() > 0 {
		return grid{}, fmt.Errorf("unexpected argument %q: put the options of a -row in quotes", f.Arg(0))
	}
	if g.epochs < 1 {
		return grid{}, fmt.Errorf("-epochs is %d, expected at least 1", g.epochs)
	}
	if g.rows == nil {
		g.rows = allRows()
	}
	for name := range strings.SplitSeq(*optimizers, ",") {
		if peakRates[name] == 0 {
			return grid{}, fmt.Errorf("-optimizers has %q, expected sgd, momentum or adamw", name)
		}
		g.optimizers = append(g.optimizers, name)
	}
	for text := range strings.SplitSeq(*peers, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return grid{}, fmt.Errorf("-n has %q, expected a number of peers", text)
		}
		g.peers = append(g.peers, n)
	}

	var err error
	g.train, g.test, err = loadDigits(*mnist)
	return g, err
}

// allRows returns each option alone. A new codec gets its row without a change here.
func allRows() (rows []string) {
	for _, steps := range strings.Fields("1 2 3 4 6 8 16 32 64 auto") {
		rows = append(rows, "-local "+steps)
	}
	for _, name := range compress.Choices() {
		rows = append(rows, "-codec "+name)
	}
	return rows
}

// run trains all cells, and prints each row when it is complete.
func (g grid) run(ctx context.Context, out io.Writer) error {
	var columns []cell
	fmt.Fprintf(out, "accuracy in %%; *: a warning names the option; !: more than %d points lost without one\n%32s", tolerance, "")
	for _, optimizer := range g.optimizers {
		for _, peers := range g.peers {
			columns = append(columns, cell{optimizer: optimizer, peers: peers})
			fmt.Fprintf(out, "%12s ", fmt.Sprint(optimizer, "/", peers))
		}
	}
	fmt.Fprintln(out)

	var failed []string
	baselines := make([]float64, len(columns))
	for _, row := range slices.Concat([]string{""}, g.rows) {
		line := fmt.Sprintf("%-32s", row)
		notes := ""
		for i, c := range columns {
			c.options = row
			if row == "" {
				c.peers = 1 // without an option the number of peers affects only the rounding, and the time
			}
			r, err := g.trainCell(ctx, c)
			if err != nil {
				return fmt.Errorf("%v: %w", c, err)
			}
			if row == "" {
				baselines[i] = r.accuracy
			}

			mark := " "
			if len(r.warnings) > 0 {
				mark = "*"
			} else if r.accuracy < baselines[i]-tolerance {
				mark = "!"
				failed = append(failed, c.String())
			}
			line += fmt.Sprintf("%12.2f%s", r.accuracy, mark)
			for _, warning := range r.warnings {
				notes += fmt.Sprintf("\t%v: %s\n", c, warning)
			}
		}

		fmt.Fprintln(out, line)
		if g.verbose {
			fmt.Fprint(out, notes)
		}
	}

	if len(failed) > 0 {
		return fmt.Errorf("these runs lost more than %d points without a warning: %s", tolerance, strings.Join(failed, "; "))
	}
	return nil
}
