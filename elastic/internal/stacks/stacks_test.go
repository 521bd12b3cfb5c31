package stacks

import "testing"

func TestSummaryOfScript(t *testing.T) {
	const dump = `Current thread 0x02 (most recent call first):
  File "/home/a/.cache/ringrun/python/12/ringrun/core/stacks.py", line 70 in _serve

Thread 0x01 (most recent call first):
  File "/usr/lib/python3.11/threading.py", line 3 in wait
  File "/usr/lib/python3.11/queue.py", line 4 in get
  File "/env/site-packages/torch/loader.py", line 5 in next
  File "/home/a/.local/state/ringrun/scripts/x/train.py", line 6 in <module>
  File "<frozen runpy>", line 7 in _run_code
`
	const want = `    /usr/lib/python3.11/threading.py:3 in wait
    /usr/lib/python3.11/queue.py:4 in get
    /home/a/.local/state/ringrun/scripts/x/train.py:6 in <module>`
	if got := Summary(ParseDump(dump)); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestCallsInto(t *testing.T) {
	path := ringrunPrefix + "allreduce"
	for caller, want := range map[string]bool{
		"main.forward":                 true,
		"example.org/layers.Norm":      true,
		ringrunPrefix + "elastic.Mean": true,
		path + "/compress.Sum":         true,
		path + ".(*engine).supervise":  false,
		"sync.(*WaitGroup).Go.func1":   false,
	} {
		s := Stack{{Function: path + ".(*Work).Wait"}, {Function: caller}}
		if got := s.CallsInto(path); got != want {
			t.Errorf("called by %s: got %t", caller, got)
		}
	}
}
