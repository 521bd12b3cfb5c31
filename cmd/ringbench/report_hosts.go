package main

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/report"
)

// What report does about the hosts: the survey before its first run, and the remedies for slow links after its last.

// surveyHosts finds the hosts and their links, and the numbers of peers unless -n has given them. It fails if the
// launcher would refuse the largest run.
func (s *study) surveyHosts(ctx context.Context, p *program) error {
	args := s.Args
	if s.hasPeers {
		args = append([]string{"-n", strconv.Itoa(slices.Max(s.peers))}, args...)
	}

	p.line.show("looking at the hosts")
	found, err := cluster.TakeSurvey(ctx, s.Ringrun, args, p.line.above(p.stderr))
	if err != nil {
		return err
	}
	if !found.CanConfine {
		return cluster.ErrOlderLauncher
	}

	// That launcher would train by itself, and this study would wait for its steps.
	if program := s.Args[len(s.Args)-found.ProgramWords:]; len(program) > 0 && filepath.Base(program[0]) == "ringrun" {
		return fmt.Errorf("%s: ringbench report starts ringrun itself; remove this word, and put -n before --, as in: ringbench report -n 2 -- PROG", program[0])
	}

	// In a Slurm job without tasks each node has one slot, but -n gives it one for each CPU. A study of several such
	// nodes keeps one peer on each, and a single node is studied like a machine without Slurm.
	if !s.hasPeers && found.InSlurm && found.Workers == len(found.Hosts) {
		if len(found.Hosts) == 1 {
			found.Hosts = nil
		} else {
			s.Args = append([]string{"-nproc-per-node", "1"}, s.Args...)
		}
	}

	s.results.Survey = found
	s.results.Args = slices.Clone(s.Args)
	if s.IsHarmless { // the example's executable is removed after the study, so the advice names its source
		s.results.Args[len(s.Args)-found.ProgramWords] = "./cmd/mnist"
	}
	if !s.hasPeers && len(found.Hosts) > 0 {
		s.peers = usualPeers(found.Hosts)
	}
	return nil
}

// usualPeers returns the numbers of peers that double until they fill the first host, and then fill twice as many hosts
// each time, up to all.
func usualPeers(hosts []cluster.Host) (counts []int) {
	for peers := 1; peers < hosts[0].Slots; peers *= 2 {
		counts = append(counts, peers)
	}

	slots, next := 0, 1
	for i, h := range hosts {
		slots += h.Slots
		if used := i + 1; used == next || used == len(hosts) {
			counts = append(counts, slots)
			next *= 2
		}
	}
	return counts
}

// remedyTurns is the most turns that a remedy gets. Its gain need not be as exact as the rows.
const remedyTurns = 3

// tryRemedies measures the options that may help. One whose run fails is dropped, since the program may not allow it.
func (s *study) tryRemedies(ctx context.Context, p *program) error {
	s.results.ChooseRemedies()
	s.results.Unfinished = "all turns were measured, but not all remedies"

	for i, remedy := range s.results.Remedies {
		run := s.runWith(remedy.Option)
		for range min(s.turns, remedyTurns) {
			position := fmt.Sprintf("-n %d with %s", remedy.Peers, remedy)

			// The row is of the default batch policy, even if the program has scaled weakly under it.
			m, err := run.Measure(ctx, report.Strong, remedy.Peers, p.runProgress(position))
			if ctx.Err() != nil {
				return cmp.Or(s.save(), ctx.Err())
			}
			if err != nil {
				s.results.Remedies[i].Failure = err
				if !report.IsRefusal(err, remedy.Option[0]) {
					fmt.Fprintf(p.line.above(p.stderr), "ringbench: the remedy %s cannot be measured: %v\n", remedy, err)
				}
				break
			}
			s.results.AddToRemedy(i, m)
		}
	}
	return nil
}
