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
	{"a float64 convnet {} times", "bench/results.md", "three convolutions, RMSProp | # | # | {} |"},
	{"| `Replica` | {} s", "bench/results.md", "| `gpt2` | `replica` | {} |"},
	{"| `Replica` | # s | {} MB", "bench/results.md", "| `gpt2` | `replica` | # | {} |"},
	{"script under ringrun | {} s", "bench/results.md", "| `gpt2` | `unchanged` | {} |"},
	{"script under ringrun | # s | {} MB", "bench/results.md", "| `gpt2` | `unchanged` | # | {} |"},
	{"| DDP under torchrun | {} s", "bench/results.md", "| `gpt2` | `ddp` | {} |"},
	{"| DDP under torchrun | # s | {} MB", "bench/results.md", "| `gpt2` | `ddp` | # | {} |"},
	{"tuned allocator | {} s", "bench/results.md", "| `gpt2` | `tuned` | {} |"},
	{"tuned allocator | # s | {} MB", "bench/results.md", "| `gpt2` | `tuned` | # | {} |"},
	{"one turn | {} s", "bench/results.md", "| `gpt2` | `limit` | {} |"},
	{"one turn | # s | {} MB", "bench/results.md", "| `gpt2` | `limit` | # | {} |"},
	{"train GPT-{} with", "bench/results.md", "| `gpt2` | GPT-{} with"},
	{"| LoRA | {} |", "bench/results.md", "| `lora` | `replica` | # | # | {} ("},
	{"with accumulation | {} |", "bench/results.md", "| `bert` | `replica` | # | # | {} ("},
	{"| ResNet-18 | {} |", "bench/results.md", "| `resnet` | `replica` | # | # | {} ("},
	{"GPT-2 over an emulated link of 1 Gbit/s | {} |", "bench/results.md", "| 1 Gbit/s | `raw` | # | DDP: # | {} |"},
	{"at 100 Mbit/s | {} |", "bench/results.md", "Hivemind: # | {} |"},
	{"MLP of 100 MB | {} |", "bench/results.md", "| `wide` | # | # | # | # | {} |"},
	{"| ringrun | {} s", "bench/results.md", "| under ringrun | {} |"},
	{"| ringrun | # s | {} s", "bench/results.md", "| under ringrun | # | # | {} |"},
	{"with checkpoints | {} s", "bench/results.md", "| under torchrun | {} |"},
	{"with checkpoints | # s | {} s", "bench/results.md", "| under torchrun | # | # | {} |"},
	{"| torchft | {} s", "bench/results.md", "| under torchft | {} |"},
	{"| torchft | # s | {} s", "bench/results.md", "| under torchft | # | # | {} |"},
	{"summing 16 MB in shared memory | {} |", "bench/results.md", "| 16 MB | # ({}) |"},
	{"in {} of the # measured", "bench/results.md", "in {} of the # cases over TCP"},
	{"in # of the {} measured", "bench/results.md", "in # of the {} cases over TCP"},
	{"next step in about {} ms", "bench/results.md", "killed with SIGKILL | {} ms"},
	{"{} % of the time trained", "pytorch/torchrun.md", "{} % of the training time"},
	{"take {} to # times as long", "bench/results.md", "scripts take {} to # times as long"},
	{"take # to {} times as long", "bench/results.md", "scripts take # to {} times as long"},
}

const figurePattern = `\d+(?:[.,]\d+)*`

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
