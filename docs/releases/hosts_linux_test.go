package releases

import (
	"os"
	"path/filepath"
	"regexp"
	"time"
)

// The files that ringrun keeps in a user's home folder.

var hostScenarios = []scenario{
	{name: "budget", since: "dd65944", write: writeBudget, read: readBudget},
	{name: "kubernetes-key", since: "dd65944", write: func(u user, release string) { readManifest(u, release) }, read: readManifest},
	{name: "journal", since: "61ee11f", write: writeJournal, read: readJournal},
}

const privateMNIST = "-hidden 2 -set north -epsilon 2 -steps"

func writeBudget(u user, _ string) {
	u.run(u.ringrun(), "-n 1 -checkpoint saved", program(u.T, "cmd/mnist"), privateMNIST, "5")
}

// readBudget opens the checkpoint of a named set, and then tries to spend its budget again in a new run.
func readBudget(u user, _ string) string {
	mnist := program(u.T, "cmd/mnist")
	weights := u.last(u.run(u.ringrun(), "-n 1 -checkpoint saved", mnist, privateMNIST, "5"), weightsHash)
	spent := u.last(u.refused(u.ringrun(), "-n 1", mnist, privateMNIST, "5"), `has spent (ε = \S+ of \d+)`)
	return "weights " + weights + ", and " + spent
}

// readManifest returns the secret that the user's key gives to a job.
func readManifest(u user, _ string) string {
	return u.last(u.run(u.ringrun(), "kubernetes -n 2 -image train /train"), `(?m)^\s+\w*(?i:secret): "?([0-9a-zA-Z=+/]{32,})`)
}

func writeJournal(u user, release string) {
	u.run(u.ringrun(), steady(release), "-n 2 -detach", program(u.T, "cmd/mnist"), smallMNIST, "-steps 300")

	// To attach would mark the run as seen, so this waits for its processes by their files.
	for began := time.Now(); time.Since(began) < patience; time.Sleep(time.Second) {
		if _, err := u.try("fuser -s", program(u.T, "cmd/mnist"), u.ringrun()); err != nil {
			return
		}
	}
	u.Fatal("the run does not end")
}

func readJournal(u user, _ string) string {
	return "weights " + u.last(u.run(u.ringrun(), "attach"), weightsHash)
}

var hostOfCharter = regexp.MustCompile(`"(origin|machine)":"[^"]*"`)

// adoptJobs makes this host the one on which the stored jobs have run. Otherwise attach would try to log in to that one.
func (u user) adoptJobs() {
	u.Helper()
	host, err := os.Hostname()
	if err != nil {
		u.Fatal(err)
	}

	charters, _ := filepath.Glob(u.path("../.local/state/ringrun/jobs/*/charter.json")) // the pattern is valid
	for _, path := range charters {
		text := hostOfCharter.ReplaceAllString(readFile(u.T, path), `"$1":"`+host+`"`)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			u.Fatal(err)
		}
	}
}
