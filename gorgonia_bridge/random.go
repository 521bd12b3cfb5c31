package bridge

import (
	"math/rand"
	randv2 "math/rand/v2"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"sync/atomic"
)

// Requiring this module raises the go line of a program's module, and from Go 1.24 on rand.Seed then does nothing. Peers
// would split their data differently. So this package enables rand.Seed again.
//
// That can hold only until the process has peers, because memberlist draws from the same generator at any time. Equally
// seeded peers would then draw neither the same numbers nor independent ones, so the generator gets a random seed.

const seedSetting = "randseednop"

// ownsSeedSetting is false if the user has made the choice.
var ownsSeedSetting = !strings.Contains(os.Getenv("GODEBUG")+","+builtInGODEBUG(), seedSetting)

// builtInGODEBUG returns the settings from the program's go:debug directives and from its go.mod.
func builtInGODEBUG() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range info.Settings {
			if setting.Key == "DefaultGODEBUG" {
				return setting.Value
			}
		}
	}
	return ""
}

// knownSeeds is the number of calls of rand.Seed that are not the program's, or whose effect has ended.
var knownSeeds atomic.Uint64

func init() {
	knownSeeds.Store(countSeeds())
	if ownsSeedSetting {
		os.Setenv("GODEBUG", strings.TrimPrefix(os.Getenv("GODEBUG")+","+seedSetting+"=0", ","))
	}
}

func countSeeds() uint64 {
	sample := []metrics.Sample{{Name: "/godebug/non-default-behavior/" + seedSetting + ":events"}}
	metrics.Read(sample)
	if sample[0].Value.Kind() != metrics.KindUint64 {
		return 0
	}
	return sample[0].Value.Uint64()
}

// unseed ends the effect of the program's rand.Seed, and reports whether it had called that.
func unseed() (wasSeeded bool) {
	if !ownsSeedSetting || countSeeds() == knownSeeds.Load() {
		return false
	}

	//lint:ignore SA1019 only another call can undo that of the program
	rand.Seed(randv2.Int64())
	knownSeeds.Store(countSeeds())
	return true
}

// disableSeed returns to Go's default, in which rand.Seed does nothing.
func disableSeed() {
	if ownsSeedSetting {
		os.Setenv("GODEBUG", strings.Trim(strings.Replace(os.Getenv("GODEBUG"), seedSetting+"=0", "", 1), ","))
	}
}

// endSeed is unseed with a warning.
func (r *Ring) endSeed() {
	if unseed() {
		r.warnOfProgram("rand.Seed holds only until the first call of BatchSize, Epochs, Batches or Group, because gossip draws from the same generator. " +
			"Later numbers differ between peers and between runs: draw them from Ring.Rand, or from rand.New(rand.NewSource(seed))")
	}
}

// betweenCalls stands for the batch outside of a loop over Batches.
const betweenCalls = -1

// reseed starts the numbers of Rand that belong to a batch of the current call.
func (r *Ring) reseed(batch int) {
	ofCall := randv2.NewPCG(uint64(r.seed+trialSeed(batch)), uint64(r.calls)).Uint64()
	r.random.Seed(int64(randv2.NewPCG(ofCall, uint64(batch)).Uint64()))
}

// A fastSource is a rand.Source that is cheap enough to seed for every batch.
type fastSource struct{ randv2.PCG }

func (s *fastSource) Seed(seed int64) { s.PCG.Seed(uint64(seed), uint64(seed)) }
func (s *fastSource) Int63() int64    { return int64(s.Uint64() >> 1) }
