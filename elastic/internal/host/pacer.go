package host

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// A pacer starts garbage collections as if the shared tensors were not on the heap. Go lets garbage grow to the size of
// the live heap, so each peer would otherwise waste as much memory as it has saved.
type pacer struct {
	shared    uint64 // bytes
	allocated uint64 // by the process, when the pacer last started a collection
	samples   []metrics.Sample
}

const (
	pacedBytes   = 32 << 20 // of shared tensors, from which that matters
	leastGarbage = 8 << 20
)

// begin is called when so many bytes of the heap have become shared.
func (p *pacer) begin(shared int) {
	p.shared = uint64(shared)
	p.samples = []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
	if shared >= pacedBytes {
		go debug.FreeOSMemory() // what is left from building the model, or from receiving it
	}
}

// step is called after each update.
func (p *pacer) step() {
	if p.shared < pacedBytes {
		return
	}

	metrics.Read(p.samples)
	allocated, live := p.samples[0].Value.Uint64(), p.samples[1].Value.Uint64()
	percent := int64(p.samples[2].Value.Uint64()) // negative with GOGC=off
	private := max(live-min(live, p.shared), leastGarbage)

	if percent >= 0 && allocated-p.allocated > private/100*uint64(percent) {
		p.allocated = allocated
		go runtime.GC()
	}
}
