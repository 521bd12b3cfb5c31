package docs

import (
	"regexp"
	"strings"
	"testing"
)

// readmeFigures lists each figure that the README repeats, with the page that is its home. In the two phrases, {} stands
// for the figure, and # for any other number.
var readmeFigures = []struct{ readme, page, home string }{
	{"You need Go {},", "install.md", "from source with Go {}."},
	{"a float32 convnet {} times as fast", "bench/results.md", "| convnet | {} | # | # | | perceptron"},
	{"a perceptron {} times as fast", "bench/results.md", "| perceptron | {} | # | # | | LSTM"},
	{"that convnet at {} times", "bench/results.md", "| convnet | # | # | {} | # |"},
	{"and the perceptron at {} times", "bench/results.md", "| perceptron | # | # | {} | # |"},
	{"They are {} and", "bench/results.md", "| convnet | # | # | # | {} |"},
	{"{} times as fast as PyTorch", "bench/results.md", "| perceptron | # | # | # | {} |"},
	{"With batches of {} rows", "bench/results.md", "With batches of {}, the peers"},
	{"a wrapped perceptron is {} times", "bench/results.md", "| perceptron, 128 | {} |"},
	{"and an autoencoder {} times", "bench/results.md", "| autoencoder, 128 | {} |"},
	{"Two workers fine-tune distilgpt{},", "bench/results.md", "Two workers fine-tune distilgpt{} on"},
	{"ringrun finishes in {} s", "bench/results.md", "| ringrun | {} |"},
	{"torchft in {} s", "bench/results.md", "| torchft | {} |"},
	{"torchrun in {} s", "bench/results.md", "| torchrun | {} |"},
	{"GPT-2 with six of its twelve layers {} times", "bench/results.md", "| one host | {} |"},
	{"a link of 1 Gbit/s, the ratio to DistributedDataParallel is {}", "bench/results.md", "| two hosts, 1 Gbit/s | {} |"},
	{"links of 200 Mbit/s reach {} of", "bench/results.md", "| `Replica` | # | # | {} |"},
	{"Horovod reaches {}", "bench/results.md", "| Horovod | # | # | {} |"},
}

// figurePattern matches a number, with its range if it has one.
const figurePattern = `\d+(?:[.,]\d+)*(?: \([\d.]+–[\d.]+\))?`

// TestReadmeFigures checks that each figure in the README equals the figure on its home page.
func TestReadmeFigures(t *testing.T) {
	for _, figure := range readmeFigures {
		got, want := findFigure(t, "../README.md", figure.readme), findFigure(t, figure.page, figure.home)
		if got != want {
			t.Errorf("the README has %s in %q, but %s has %s", got, figure.readme, figure.page, want)
		}
	}
}

// TestReadmeFiguresAreListed checks that readmeFigures covers every number in the README's section on speed.
func TestReadmeFiguresAreListed(t *testing.T) {
	_, section, found := strings.Cut(readPage(t, "../README.md"), "\n## Speed\n")
	if !found {
		t.Fatal(`the README has no section "Speed"`)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	section = oneLine(section)

	unlisted := []byte(section)
	for _, figure := range readmeFigures {
		if at := phrasePattern(figure.readme).FindStringIndex(section); at != nil {
			clear(unlisted[at[0]:at[1]])
		}
	}
	for _, number := range regexp.MustCompile(figurePattern).FindAll(unlisted, -1) {
		t.Errorf("the README's figure %s has no entry in readmeFigures", number)
	}
}

// findFigure returns the figure in a phrase, which must occur once on the page.
func findFigure(t *testing.T, page, phrase string) string {
	t.Helper()
	matches := phrasePattern(phrase).FindAllStringSubmatch(oneLine(readPage(t, page)), -1)
	if len(matches) != 1 {
		t.Fatalf("%s has %q %d times, want once", page, phrase, len(matches))
	}
	return matches[0][1]
}

// phrasePattern compiles a phrase of readmeFigures. The only group of the result is the figure.
func phrasePattern(phrase string) *regexp.Regexp {
	placeholders := strings.NewReplacer(`\{\}`, "("+figurePattern+")", "#", figurePattern)
	return regexp.MustCompile(placeholders.Replace(regexp.QuoteMeta(phrase)))
}
