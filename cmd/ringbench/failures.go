package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"text/tabwriter"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/finetune"
	"github.com/ringrun/ringrun/membership/settings"
)

func (p *program) failuresCommand() *cli.Command {
	f := new(finetuneFlags)
	job := finetune.Job{Work: finetune.Failures}
	workers := settings.Setting{At: &job.Workers, Flag: "n", Default: "2", Min: "2", Max: fmt.Sprint(maxPeers), Help: "number of workers"}
	return &cli.Command{
		Name:  "versus-failures",
		Usage: "compare useful work under failures with torchrun and torchft",
		Description: "Workers of one thread each fine-tune a language model on the same number of\n" +
			"samples. At intervals the oldest worker is killed, and replaced. The ways are\n" +
			"  ringrun   ringrun.Replica\n" +
			"  torchrun  DDP, with restarts of all workers from a checkpoint\n" +
			"  torchft   a lighthouse, and one replica group for each worker\n" +
			"The table has the seconds until the last and the first update, of a step before\n" +
			"the first kill, and of the longest pause between two updates. A sample is lost if\n" +
			"the final model was not trained on it, repeated if it was more than once, and\n" +
			"undone if its update was rolled back. Table and plot show each way's median turn.\n" + isolationHelp,
		Flags: cmdline.Flags(slices.Concat(settings.Table{
			{At: &job.Updates, Flag: "steps", Default: "60", Min: "2", Max: "10000", Help: "train on the samples of `N` global batches"},
			{At: &job.KillEvery, Flag: "kill-every", Default: "20", Min: "2", Help: "kill a worker after every `N` global batches"},
			{At: &job.SaveEvery, Flag: "save-every", Default: "5", Min: "1", Help: "under torchrun, write a checkpoint every `N` steps"},
		}, f.table(workers, finetune.FailureWays), settings.Table{f.plotFlag()})),
		Action: func(ctx context.Context, _ *cli.Command) error {
			job.Model = f.model
			return p.versusFailures(ctx, f, job)
		},
	}
}

func (p *program) versusFailures(ctx context.Context, f *finetuneFlags, job finetune.Job) error {
	if _, err := os.Stat(filepath.Dir(f.plot)); err != nil {
		return fmt.Errorf("-plot: %w", err)
	}
	dir, err := os.MkdirTemp("", "ringbench-failures-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	tools, err := p.findTools(ctx, dir, f, job)
	if err != nil {
		return err
	}

	rows, err := p.raceFailures(ctx, f, tools, job)
	if err != nil {
		return err
	}
	p.line.clear()

	title := fmt.Sprintf("%s; %d workers, %d samples, a kill every %d", job, job.Workers, job.Samples(), job.KillEvery*job.Batch())
	if !f.json {
		fmt.Fprintf(p.stdout, "# %s; %s; the median of %d turns\n", title, tools.Python.Versions, f.turns)
		if err := writeProgress(p.stdout, rows); err != nil {
			return err
		}
	}
	if f.plot == "" {
		return nil
	}
	return plotProgress(f.plot, title, rows)
}

// A progressRow is one run of versus-failures.
type progressRow struct {
	runLabel
	finetune.Progress
}

// raceFailures runs the job in all ways, in turns, and returns each way's run with the median total time.
func (p *program) raceFailures(ctx context.Context, f *finetuneFlags, tools finetune.Tools, job finetune.Job) ([]progressRow, error) {
	rows, err := takeTurns(p, f.ways, f.turns, func(way finetune.Way) (progressRow, error) { return p.measureProgress(ctx, f, tools, job, way) })
	if err != nil {
		return nil, err
	}

	var medians []progressRow
	for _, turns := range rows {
		if len(turns) == 0 {
			continue // takeTurns has reported that it stalled
		}
		slices.SortFunc(turns, func(a, b progressRow) int { return cmp.Compare(a.Total, b.Total) })
		medians = append(medians, turns[len(turns)/2])
	}
	return medians, nil
}

// measureProgress runs the job once, and prints the result.
func (p *program) measureProgress(ctx context.Context, f *finetuneFlags, tools finetune.Tools, job finetune.Job, way finetune.Way) (progressRow, error) {
	run, err := tools.Run(ctx, job, way, p.workersLog(f))
	if err != nil {
		return progressRow{}, err
	}
	progress, err := run.Progress()
	if err != nil {
		return progressRow{}, err
	}

	row := progressRow{labelOf(tools, job, way), progress}
	p.row(f.json, row, func(w io.Writer) {
		fmt.Fprintf(w, "# %s: %.1f s, longest pause %.1f s; %d lost, %d repeated, %d undone\n",
			way, row.Total, row.LongestPause, row.Lost, row.Repeated, row.Undone)
	})
	return row, nil
}

func writeProgress(w io.Writer, rows []progressRow) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "\ttotal s\tfirst s\tstep s\tpause s\tkills\tlost\trepeated\tundone\tpeak MB\t")
	for _, r := range rows {
		fmt.Fprintf(table, "%s\t%.1f\t%.1f\t%.2f\t%.1f\t%d\t%d\t%d\t%d\t%.0f\t\n",
			r.Way, r.Total, r.First, r.Usual, r.LongestPause, len(r.Kills), r.Lost, r.Repeated, r.Undone, r.PeakMB)
	}
	return table.Flush()
}

// plotProgress draws the samples in each way's model over time, with a dot for each update.
func plotProgress(file, title string, rows []progressRow) error {
	c := chart.Chart{Title: title, X: "seconds since the start", Y: "samples that the model was trained on"}
	for _, row := range rows {
		c.Add(row.Way, chart.Point{}, "")
		for _, update := range row.Updates {
			c.Add(row.Way, chart.Point{X: update.Time, Y: float64(update.Trained)}, "")
		}
	}
	return c.Save(file)
}
