// Package slurm calls Slurm's commands from within a job: it runs scripts on nodes (srun.go), finds out whether the
// job has lost nodes (job.go), and ends a job that has lost its batch script (end.go).
package slurm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// A Job is the batch job in which this process runs. Its first node is the one with the batch script.
type Job struct {
	ID string

	node     string // on which this process runs
	nodes    int    // how many the job had at its start
	srunHost string // the address of the srun that has started this step; "" outside of a step
	srunPort string
}

// InJob reports whether this process runs in a Slurm job of any kind.
func InJob() bool { return os.Getenv("SLURM_JOB_ID") != "" }

// Current returns the job of this process, or nil unless that is a batch job with several nodes.
func Current() *Job {
	// With sbatch --export the steps do not inherit ENVIRONMENT.
	isBatch := os.Getenv("ENVIRONMENT") == "BATCH" || os.Getenv("SLURM_EXPORT_ENV") != ""
	nodes, _ := hosts.ExpandNodes(os.Getenv("SLURM_JOB_NODELIST")) // the launcher reports a wrong list
	if !InJob() || !isBatch || len(nodes) < 2 {
		return nil
	}

	return &Job{
		ID:       os.Getenv("SLURM_JOB_ID"),
		node:     os.Getenv("SLURMD_NODENAME"),
		nodes:    len(nodes),
		srunHost: os.Getenv("SLURM_LAUNCH_NODE_IPADDR"),
		srunPort: os.Getenv("SLURM_SRUN_COMM_PORT"),
	}
}

// Node returns Slurm's name for this host.
func (j *Job) Node() string { return j.node }

const (
	probeWait   = 2500 * time.Millisecond // for an answer to a TCP connection request
	discardPort = "9"
)

// FirstNodeAnswers reports whether the kernel of the first node accepts or refuses a connection. Slurm itself notices
// a dead node only after SlurmdTimeout, five minutes by default.
func (j *Job) FirstNodeAnswers(ctx context.Context) bool {
	if j.srunHost == "" || j.srunPort == "" {
		return true
	}

	// Only srun's port is sure to pass a firewall. It comes last, since srun logs a connection without a message.
	dialer := net.Dialer{Timeout: probeWait}
	for _, port := range []string{discardPort, j.srunPort} {
		conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(j.srunHost, port))
		if err == nil {
			conn.Close()
			return true
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			return true
		}
	}
	return false
}

// FirstNodeIsLost reports whether the first node is silent, or no longer belongs to the job.
func (j *Job) FirstNodeIsLost(ctx context.Context) bool {
	silent := !j.FirstNodeAnswers(ctx)
	s, err := j.status(ctx)
	if err != nil {
		return silent && ctx.Err() == nil
	}
	return s.isBatch && (silent || s.lacksFirstNode())
}

// FirstNodeIsBack reports whether the first node takes part in the job again. One that has rebooted does not.
func (j *Job) FirstNodeIsBack(ctx context.Context) bool {
	if !j.FirstNodeAnswers(ctx) {
		return false
	}
	s, err := j.status(ctx)
	if err != nil || s.lacksFirstNode() {
		return false
	}
	_, err = j.runOn(ctx, s.firstNode, "true", commandWait)
	return err == nil
}

// HasShrunk reports whether Slurm has taken nodes out of the job. They never come back to it.
func (j *Job) HasShrunk(ctx context.Context) bool {
	s, err := j.status(ctx)
	return err == nil && len(s.nodes) < j.nodes
}

// OpenOutput opens the job's output file for appending. If this node does not have that file, it creates another in the
// folder of submission.
func (j *Job) OpenOutput(ctx context.Context) (*os.File, error) {
	if s, err := j.status(ctx); err == nil {
		if file, err := os.OpenFile(s.output, os.O_WRONLY|os.O_APPEND, 0); err == nil {
			return file, nil
		}
	}

	name := fmt.Sprintf("%s/slurm-%s-%s.out", cmp.Or(os.Getenv("SLURM_SUBMIT_DIR"), "."), j.ID, j.node)
	return os.OpenFile(name, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o666)
}

// A status is what the controller knows about a running job.
type status struct {
	isBatch    bool
	mayRequeue bool
	firstNode  string
	nodes      []string
	output     string
}

func (s status) lacksFirstNode() bool { return s.isBatch && !slices.Contains(s.nodes, s.firstNode) }

func (j *Job) status(ctx context.Context) (status, error) {
	text, err := j.run(ctx, "scontrol", "show", "job", j.ID)
	if err != nil {
		return status{}, err
	}
	return parseStatus(text, j.ID)
}

// parseStatus reads the output of scontrol show job. For the ID of a job array, that has a record for each of its jobs.
func parseStatus(text, id string) (status, error) {
	_, record, _ := strings.Cut("\n"+text, "\nJobId="+id+" ")
	record, _, _ = strings.Cut(record, "\nJobId=")
	field := func(pattern string) string {
		match := regexp.MustCompile(`\n +` + pattern).FindStringSubmatch(record)
		if match == nil {
			return ""
		}
		return match[1]
	}

	nodes, err := hosts.ExpandNodes(field(`NodeList=(\S+)`))
	if err != nil || field(`JobState=(\S+)`) != "RUNNING" {
		return status{}, fmt.Errorf("scontrol does not show job %s as running", id)
	}
	s := status{
		mayRequeue: field(`Requeue=(\d)`) == "1",
		firstNode:  field(`BatchHost=(\S+)`),
		nodes:      nodes,
		output:     field(`StdOut=(.*)`),
	}
	s.isBatch = s.firstNode != "" && field(`Requeue=.* BatchFlag=([1-9])`) != ""
	return s, nil
}

const commandWait = 20 * time.Second // for an answer of the controller

// run runs a command of Slurm, and returns its output.
func (j *Job) run(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandWait)
	defer cancel()

	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = commandEnv()
	return outputOf(ctx, cmd)
}

// runOn runs a shell script on a node, and returns its output.
func (j *Job) runOn(ctx context.Context, node, script string, wait time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return outputOf(ctx, Srun(ctx, node, script, commandEnv()))
}

func outputOf(ctx context.Context, cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.WaitDelay = proc.KillWait

	text, err := cmd.Output()
	if err != nil {
		return "", proc.FailureCause(ctx, err, stderr.Bytes())
	}
	return string(text), nil
}

// commandEnv returns the environment without the variables that describe this step, or that hold the user's filters for
// scancel. Slurm's commands would take them as options.
func commandEnv() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		if strings.HasPrefix(variable, "SLURM_CONF") || strings.HasPrefix(variable, "SLURM_JOB_ID=") {
			return false
		}
		return strings.HasPrefix(variable, "SLURM_") || strings.HasPrefix(variable, "SCANCEL_")
	})
}
