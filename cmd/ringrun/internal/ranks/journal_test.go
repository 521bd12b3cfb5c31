package ranks

import "testing"

func TestJournal(t *testing.T) {
	j := newJournal()
	sum := func(number uint64) *request {
		return &request{number: number, kind: kindReduce, input: 2, size: 2, text: "all_reduce\na.py:1"}
	}
	for number := range uint64(3) {
		j.add(&entry{request: sum(number + 1), memory: []byte("ab")})
	}
	j.forget(3, "1")

	moved, otherLine := sum(3), sum(3)
	moved.at = 4096
	otherLine.text += "0"

	for _, tt := range []struct {
		name    string
		request *request
		input   string
		want    uint32
	}{
		{"open at the fork", &request{number: 1, kind: kindAgain}, "", statusDone},
		{"before the fork", sum(2), "ab", statusDiverged},
		{"in another region", moved, "ab", statusDone},
		{"with other values", sum(3), "ac", statusDiverged},
		{"from another line", otherLine, "ab", statusDiverged},
	} {
		if e, _ := j.find(tt.request, []byte(tt.input)); statusOf(e.result.err) != tt.want {
			t.Errorf("a request %s: %v", tt.name, e.result.err)
		}
	}
}
