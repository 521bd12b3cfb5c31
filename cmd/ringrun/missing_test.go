package main

import "testing"

// A worker that ends with status 0 while the run goes on has not finished it.
func TestDeserters(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("-n", "2", workerProg(t), "-desert").ends(1,
		`^ringrun: worker 0 has ended with status 0 in the middle of the run`, `^ringrun: worker 1 has ended with status 0 in the middle of the run`,
		`^ringrun: the job failed: 0 workers finished, -min-n is 1$`)
	s.ringrun("-n", "3", workerProg(t), "-on", "p1", "-desert").ends(0,
		`^ringrun: worker 1 has ended with status 0 in the middle of the run`, `^ringrun: done: 2 of 3 workers finished$`)
}
