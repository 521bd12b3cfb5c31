package transfer

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const testPieces = 200

// A testNeeder calls get for each piece that it wants. It runs under synctest, so its sleeps are in virtual time.
type testNeeder func(get func(piece int))

// inOrder returns a needer that begins after a delay, and pauses after each piece.
func inOrder(delay, pause time.Duration) testNeeder {
	return func(get func(int)) {
		time.Sleep(delay)
		for i := range testPieces {
			get(i)
			time.Sleep(pause)
		}
	}
}

// serveNeeders checks each piece that the needers get from one window, and returns the number of scans.
func serveNeeders(t *testing.T, needers ...testNeeder) (scans int) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(newPartial(manifest{hashes: make([]uint64, testPieces)}).missingBitmap(), fetchSilent)
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)

		var running sync.WaitGroup
		for _, needer := range needers {
			running.Go(func() {
				c := new(cursor)
				defer w.release(c)
				needer(func(i int) {
					var body []byte
					for body == nil && ctx.Err() == nil {
						body = w.get(ctx, c, i)
					}
					if string(body) != strconv.Itoa(i) {
						t.Errorf("piece %d is %q", i, body)
					}
				})
			})
		}
		go func() {
			running.Wait()
			cancel()
		}()

		_ = w.fill(ctx, func(take receiver) error {
			scans++
			for i := range testPieces {
				if take(i, 0, []byte(strconv.Itoa(i))) {
					t.Errorf("the window keeps the memory of piece %d", i)
				}
			}
			return nil
		})
		running.Wait()
	})
	return scans
}

func TestWindowScansRarely(t *testing.T) {
	asksAgain := func(get func(int)) {
		inOrder(0, time.Millisecond)(get)
		get(3)
		get(90)
	}

	for name, tt := range map[string]struct {
		needers []testNeeder
		scans   int
	}{
		"nobody asks":      {nil, 0},
		"a very slow link": {[]testNeeder{inOrder(0, 10*time.Second)}, 1},
		"unequal links":    {[]testNeeder{inOrder(0, time.Millisecond), inOrder(0, time.Second)}, 1},
		"one comes late":   {[]testNeeder{inOrder(0, time.Second), inOrder(time.Minute, time.Second)}, 2},
		"a donor has died": {[]testNeeder{asksAgain}, 2},
	} {
		if got := serveNeeders(t, tt.needers...); got != tt.scans {
			t.Errorf("%s: %d scans, want %d", name, got, tt.scans)
		}
	}
}

func TestStalledNeederLetsOthersPass(t *testing.T) {
	stalls := func(get func(int)) {
		get(0)
		time.Sleep(time.Hour)
		get(1)
	}
	serveNeeders(t, stalls, func(get func(int)) {
		began := time.Now()
		inOrder(0, time.Millisecond)(get)
		if took := time.Since(began); took > 2*fetchSilent {
			t.Errorf("the healthy needer took %v of virtual time", took)
		}
	})
}

func TestWindowServesAnyOrder(t *testing.T) {
	for seed := range uint64(20) {
		var needers []testNeeder
		for number := range 1 + seed%4 {
			random := rand.New(rand.NewPCG(seed, number))
			needers = append(needers, func(get func(int)) {
				for range 30 {
					get(random.IntN(testPieces))
					time.Sleep(time.Duration(random.IntN(5)) * time.Second)
				}
			})
		}
		serveNeeders(t, needers...)
	}
}
