package runs

import "testing"

func TestEventLine(t *testing.T) {
	var line eventLine
	line.micros("[", 12_045)
	line.micros(",", 7)
	line.micros(",", -7)
	line.number(",", 1<<64-1)
	for _, text := range []string{"bucket 0", `"`, `\`, "\n", "é\xff"} {
		line.quoted(",", text)
	}
	line.literal("]")

	const want = `[12.045,0.007,0.000,18446744073709551615,"bucket 0","\"","\\","\n","é` + "\ufffd" + `"]`
	if string(line) != want {
		t.Errorf("got %s, want %s", line, want)
	}
}
