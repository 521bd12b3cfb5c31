package services

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

const repository = "../../../.."

// TestTutorial types the commands of docs/pytorch/tutorial.md on a laptop that reaches a server by ssh, and waits for each line
// of output that the page shows. With -v it prints the complete output, from which the page can be updated.
func TestTutorial(t *testing.T) {
	laptop, _ := newSSHHosts(t)
	page := readFile(t, repository+"/docs/pytorch/tutorial.md")

	user := &tutorialUser{host: laptop}
	user.install(codeBlocks(page, "sh")[0])
	laptop.put("tutorial/train.py", codeBlocks(page, "python")[0])
	for _, transcript := range codeBlocks(page, "console") {
		user.follow(transcript)
	}

	// The page claims that neither the number of peers nor a second host changes the loss. The resumed run must not
	// print the first epoch at all.
	losses := regexp.MustCompile(`\[0\] epoch 1: loss ([\d.]+)`).FindAllStringSubmatch(user.allOutput, -1)
	if len(losses) != 4 {
		t.Fatalf("%d runs have trained the first epoch, want 4", len(losses))
	}
	alone, err := strconv.ParseFloat(losses[0][1], 64)
	check(t, err)
	for _, match := range losses[1:] {
		loss, err := strconv.ParseFloat(match[1], 64)
		check(t, err)
		if loss < alone-0.0002 || loss > alone+0.0002 {
			t.Errorf("several peers have the loss %v, but one peer has %v", loss, alone)
		}
	}
}

// TestReadmeScripts runs the first Python script of the README and of pytorch/torchrun.md with that page's command,
// for fewer steps.
func TestReadmeScripts(t *testing.T) {
	laptop := newCluster(t).add("laptop", "laptop")
	for name, path := range map[string]string{"train.py": "/README.md", "ddp.py": "/docs/pytorch/torchrun.md"} {
		page := readFile(t, repository+path)
		shortened := regexp.MustCompile(`(range\(|epochs=)[\d_]+`).ReplaceAllString(codeBlocks(page, "python")[0], "${1}2")
		laptop.put(name, shortened)

		command := regexp.MustCompile(`(?m)^ringrun -.*?` + name).FindString(page)
		laptop.login(command).ends(0, `^\[0\] \w+ 0: loss \d`, `^\[1\] \w+ 0: loss \d`)
	}
	laptop.run("test -s model.pt")
}

// codeBlocks returns the contents of a page's fenced blocks in one language.
func codeBlocks(page, language string) []string {
	var blocks []string
	for _, rest := range strings.Split(page, "```"+language+"\n")[1:] {
		block, _, _ := strings.Cut(rest, "```")
		blocks = append(blocks, block)
	}
	return blocks
}

// A tutorialUser types commands on a host. The host has its own process IDs, so pkill finds only the test's processes.
type tutorialUser struct {
	*host

	// background is the command that was left running in the first terminal.
	background *process

	// allOutput is the output of the commands that have ended.
	allOutput string
}

// install runs the commands that install ringrun. They run outside the host, where Go has its caches.
func (u *tutorialUser) install(commands string) {
	modules, err := exec.Command("go", "env", "GOMODCACHE").Output()
	check(u.t, err)

	cmd := exec.Command("sh", "-e", "-c", commands)
	cmd.Dir = repository
	cmd.Env = append(os.Environ(), "GOBIN=", "GOPATH="+u.path("go"), "GOMODCACHE="+strings.TrimSpace(string(modules)))
	u.start(cmd).ends(0, `^ringrun `)
}

// follow plays one transcript. If its last line is "…", the command is left running, and later transcripts that do not
// begin with a command show more of its output.
func (u *tutorialUser) follow(transcript string) {
	current := u.background
	for i, line := range strings.Split(strings.TrimSpace(transcript), "\n") {
		command, isCommand := strings.CutPrefix(line, "$ ")
		switch {
		case isCommand:
			if i > 0 {
				u.awaitExit(current, 0)
			}
			current = u.login("cd tutorial && PATH=" + u.path("go/bin") + ":$PATH exec " + command)
		case line == "^C":
			u.run("pkill -INT --oldest --exact ringrun")
		case line != "…":
			await(u.t, current.output, outputPattern(line))
		}
	}

	switch {
	case strings.Contains(transcript, "^C\n"):
		u.awaitExit(current, 130)
	case strings.HasSuffix(transcript, "…\n"):
		u.background = current
	default:
		u.awaitExit(current, 0)
	}
}

// awaitExit checks the exit status of a command, and records its output.
func (u *tutorialUser) awaitExit(p *process, status int) {
	output := p.ends(status)
	u.allOutput += output
	u.t.Logf("%s\n%s", p.cmd.Args[len(p.cmd.Args)-1], output)
}

// outputPattern turns a line of the page into a regular expression. Words with digits vary between runs and match
// anything, except for the number of peers.
func outputPattern(line string) string {
	words := strings.Fields(line)
	if regexp.MustCompile(`^\d +p\d-`).MatchString(line) {
		// In a row of ringrun status, the columns after the host depend on the moment.
		return `^` + words[0] + `\s+p\d-\w+\s+` + words[2]
	}

	patterns := make([]string, len(words))
	for i, word := range words {
		beforePeers := i+1 < len(words) && words[i+1] == "peers"
		if strings.ContainsAny(word, "0123456789") && !beforePeers {
			patterns[i] = `\S+`
		} else {
			patterns[i] = regexp.QuoteMeta(word)
		}
	}
	return "^" + strings.Join(patterns, `\s+`)
}
