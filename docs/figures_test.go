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
	{"a float64 convnet {} times", "performance.md", "three convolutions, RMSProp | # | # | {} |"},
	{"| `Replica` | {} s", "performance.md", "| `gpt2` | `replica` | {} |"},
	{"| `Replica` | # s | {} MB", "performance.md", "| `gpt2` | `replica` | # | {} |"},
	{"script under ringrun | {} s", "performance.md", "| `gpt2` | `unchanged` | {} |"},
	{"script under ringrun | # s | {} MB", "performance.md", "| `gpt2` | `unchanged` | # | {} |"},
	{"| DDP under torchrun | {} s", "performance.md", "| `gpt2` | `ddp` | {} |"},
	{"| DDP under torchrun | # s | {} MB", "performance.md", "| `gpt2` | `ddp` | # | {} |"},
	{"tuned allocator | {} s", "performance.md", "| `gpt2` | `tuned` | {} |"},
	{"tuned allocator | # s | {} MB", "performance.md", "| `gpt2` | `tuned` | # | {} |"},
	{"one turn | {} s", "performance.md", "| `gpt2` | `limit` | {} |"},
	{"one turn | # s | {} MB", "performance.md", "| `gpt2` | `limit` | # | {} |"},
	{"train GPT-{} with", "performance.md", "| `gpt2` | GPT-{} with"},
	{"| LoRA | {} |", "performance.md", "| `lora` | `replica` | # | # | {} ("},
	{"with accumulation | {} |", "performance.md", "| `bert` | `replica` | # | # | {} ("},
	{"| ResNet-18 | {} |", "performance.md", "| `resnet` | `replica` | # | # | {} ("},
	{"GPT-2 over an emulated link of 1 Gbit/s | {} |", "performance.md", "| 1 Gbit/s | `raw` | # | DDP: # | {} |"},
	{"at 100 Mbit/s | {} |", "performance.md", "Hivemind: # | {} |"},
	{"MLP of 100 MB | {} |", "performance.md", "| `wide` | # | # | # | # | {} |"},
	{"| ringrun | {} s", "performance.md", "| under ringrun | {} |"},
	{"| ringrun | # s | {} s", "performance.md", "| under ringrun | # | # | {} |"},
	{"with checkpoints | {} s", "performance.md", "| under torchrun | {} |"},
	{"with checkpoints | # s | {} s", "performance.md", "| under torchrun | # | # | {} |"},
	{"| torchft | {} s", "performance.md", "| under torchft | {} |"},
	{"| torchft | # s | {} s", "performance.md", "| under torchft | # | # | {} |"},
	{"summing 16 MB in shared memory | {} |", "performance.md", "| 16 MB | # ({}) |"},
	{"in {} of the # measured", "performance.md", "in {} of the # cases over TCP"},
	{"in # of the {} measured", "performance.md", "in # of the {} cases over TCP"},
	{"next step in about {} ms", "performance.md", "killed with SIGKILL | {} ms"},
	{"{} % of the time trained", "torchrun.md", "{} % of the training time"},
	{"take {} to # times as long", "performance.md", "scripts take {} to # times as long"},
	{"take # to {} times as long", "performance.md", "scripts take # to {} times as long"},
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
