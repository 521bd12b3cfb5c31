// Command results runs the commands on the page bench/output.md, puts their output there, and draws the scaling plot of
// docs/bench/results.md. Run it as root, in the top folder of a clone, on an idle machine; bench/README.md says what it needs.
//
// It keeps each finished output in the user's cache, so after an interruption it continues with the same commit. The page
// changes only when all commands have succeeded.
package main

import (
	"crypto/sha256"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
)

const (
	pagePath = "bench/output.md"
	plotPath = "docs/bench/hosts.png"
)

// measuredFiles selects for git the files on which a figure can depend.
const measuredFiles = `. ':!*.md' ':!*.png'`

func main() {
	log.SetFlags(log.Ltime)
	if len(os.Args) > 1 {
		log.Fatal("results takes no arguments; see bench/README.md")
	}
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	page, err := os.ReadFile(pagePath)
	if err != nil {
		return fmt.Errorf("%w: run this in the top folder of a clone", err)
	}
	if names := unsetVariables(string(page)); len(names) > 0 {
		return fmt.Errorf("set %s; see bench/README.md", strings.Join(names, " and "))
	}
	conditions, err := describeConditions()
	if err != nil {
		return err
	}

	cache, err := os.UserCacheDir()
	if err != nil {
		return err
	}
	folder := filepath.Join(cache, "ringrun-results", digest(conditions))
	log.Printf("the complete outputs are in %s; remove it to measure again", folder)
	if err := install(folder); err != nil {
		return err
	}

	filled, err := fill(string(page), conditions, func(command string) (string, error) { return measure(folder, command) })
	if err != nil {
		return err
	}
	if err := os.WriteFile(pagePath, []byte(filled), 0o644); err != nil {
		return err
	}
	return plotScaling(plotPath, filled)
}

// describeConditions names the commit and the machine.
func describeConditions() (string, error) {
	changes, err := shell("git status --porcelain -- " + measuredFiles)
	if err != nil {
		return "", err
	}
	if changes != "" {
		return "", fmt.Errorf("the page names a commit, so commit these changes first:\n%s", changes)
	}
	commit, err := shell("git log -1 --format=%h -- " + measuredFiles)
	if err != nil {
		return "", err
	}

	processor := runtime.GOARCH
	info, _ := os.ReadFile("/proc/cpuinfo") // not every system names its processor
	if match := regexp.MustCompile(`model name\s*: (.+)`).FindSubmatch(info); match != nil {
		processor = string(match[1])
	}
	return fmt.Sprintf("commit %s, on %d cores of an %s, with %s", strings.TrimSpace(commit), runtime.NumCPU(), processor, runtime.Version()), nil
}

// install builds ringrun and ringbench in a folder, and puts that first in PATH.
func install(folder string) error {
	os.Setenv("CGO_ENABLED", "0")
	os.Setenv("GOBIN", folder)
	os.Setenv("PATH", folder+string(os.PathListSeparator)+os.Getenv("PATH"))
	_, err := shell("go install ./cmd/ringrun ./cmd/ringbench")
	return err
}

// measure returns the output of a command, which it runs unless the folder has that already.
func measure(folder, command string) (string, error) {
	file := filepath.Join(folder, digest(command)+".txt")
	if kept, err := os.ReadFile(file); err == nil {
		return string(kept), nil
	}

	log.Print(command)
	output, err := shell(command)
	if err != nil {
		return "", err
	}
	fmt.Print(output)
	return output, os.WriteFile(file, []byte(output), 0o644)
}

func shell(command string) (string, error) {
	cmd := exec.Command("sh", "-c", command)
	cmd.Stderr = os.Stderr
	output, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", command, err, output)
	}
	return string(output), nil
}

func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:6])
}
