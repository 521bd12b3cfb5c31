package handshake

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

var testKey = []byte("sixteen bytes or more")

// A trial is one handshake between two parties, in virtual time.
type trial struct {
	dialer, acceptor Party
	kind             byte
	// answerErr is the acceptor's verdict on the hello.
	answerErr error
	// meddle, if set, returns what is sent in the place of a message.
	meddle func(index int, message []byte) []byte

	// messages has what the parties have sent, in the order of the indexes below.
	messages           [][]byte
	dialed, accepted   *Session
	dialErr, acceptErr error
}

// The indexes of the messages of a handshake.
const (
	helloIndex = iota
	challengeIndex
	proofIndex
)

func newTrial(f Format) *trial {
	return &trial{
		dialer:   Party{Format: f, Run: "run", ID: "a", Key: testKey},
		acceptor: Party{Format: f, Run: "run", ID: "b", Key: testKey},
	}
}

func (r *trial) run(t *testing.T) *trial {
	synctest.Test(t, func(*testing.T) {
		here, there := net.Pipe()
		here.SetDeadline(time.Now().Add(time.Second))
		there.SetDeadline(time.Now().Add(time.Second))

		var mu sync.Mutex
		pass := func(message []byte) []byte {
			mu.Lock()
			defer mu.Unlock()
			r.messages = append(r.messages, bytes.Clone(message))
			if r.meddle == nil {
				return message
			}
			return r.meddle(len(r.messages)-1, bytes.Clone(message))
		}

		var parties sync.WaitGroup
		parties.Go(func() {
			r.dialed, r.dialErr = r.dialer.Dial(tapped{here, pass}, Hello{Kind: r.kind, Extra: []byte("extra")})
		})
		parties.Go(func() {
			r.accepted, r.acceptErr = r.acceptor.Accept(tapped{there, pass}, func(*Session) ([]byte, error) {
				return []byte("answer"), r.answerErr
			})
		})
		parties.Wait()
	})
	return r
}

// A tapped connection sends each write through a function.
type tapped struct {
	net.Conn
	pass func([]byte) []byte
}

func (c tapped) Write(message []byte) (int, error) {
	_, err := c.Conn.Write(c.pass(message))
	return len(message), err
}

// replace makes the trial send other bytes in the place of the message of an index.
func (r *trial) replace(index int, by func(message []byte) []byte) *trial {
	r.meddle = func(i int, message []byte) []byte {
		if i == index {
			return by(message)
		}
		return message
	}
	return r
}

// succeed runs an undisturbed handshake.
func succeed(t *testing.T, f Format) *trial {
	t.Helper()
	r := newTrial(f).run(t)
	if err := errors.Join(r.dialErr, r.acceptErr); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(r.dialed.Sum("key"), r.accepted.Sum("key")) {
		t.Fatal("the two ends derive different keys")
	}
	return r
}

// TestKnownProofs compares the proofs with some that were computed by Python's hmac.
//
// Promise: authentication.
func TestKnownProofs(t *testing.T) {
	for _, tt := range []struct {
		format           Format
		acceptor, dialer string
	}{
		{
			Link("tcp", "ringrun"),
			"d7e83b24570a69810de02beadd567a8342354a8e06153a2dceb55162f984b6fa",
			"d7d446dbae1073ea41ab22044587510e97a4c2a6b16679b9452134e67b6f5329",
		},
		{
			Link("shm", "ringshm"),
			"b1ad30f32bdf58449fe1d7027a362e2fd67fbd5042800411192c77c216cffe21",
			"88af3e0fa4e3f5b5071d7d893c89fcfeabf931a03013fdd7c844a29c35f7b295",
		},
		{
			Gossip.For(Control),
			"a6f3413ed36d76d41b47062ac0e8bdedef27d3f13d35f64ec05858d891f1a9f4",
			"acb6d9a5889fa2d16d8f7f96cc7ef0f337214fa719786525ccbd883abef658eb",
		},
	} {
		s := &Session{format: tt.format, key: testKey, transcript: []byte("hello")}
		acceptor := hex.EncodeToString(s.addChallenge(append([]byte("answer"), bytes.Repeat([]byte{2}, 32)...)))
		dialer := hex.EncodeToString(s.Sum("dialer"))
		if acceptor != tt.acceptor || dialer != tt.dialer {
			t.Errorf("%+v: the proofs are %s and %s", tt, acceptor, dialer)
		}
	}
}

// TestEveryByteIsCovered changes each byte of each message in turn. No end that has received a changed byte may succeed.
//
// Promise: authentication.
func TestEveryByteIsCovered(t *testing.T) {
	for _, f := range formats {
		for index, message := range succeed(t, f).messages {
			for at := range message {
				r := newTrial(f).replace(index, func(b []byte) []byte {
					b[at] ^= 4
					return b
				}).run(t)

				// The dialer is done when it has sent its proof.
				if r.acceptErr == nil || (r.dialErr == nil && index != proofIndex) {
					t.Errorf("%s: byte %d of message %d is changed: errors %v and %v", f.magic, at, index, r.dialErr, r.acceptErr)
				}
			}
		}
	}
}

// TestWrongProofs sends the acceptor the proofs that can be had without the key.
//
// Promise: authentication.
func TestWrongProofs(t *testing.T) {
	proofOf := func(message []byte) []byte { return message[len(message)-proofBytes:] }
	for _, f := range formats {
		earlier := succeed(t, f)
		for name, forge := range map[string]func(messages [][]byte) []byte{
			"empty":     func([][]byte) []byte { return nil },
			"zero":      func([][]byte) []byte { return make([]byte, proofBytes) },
			"cut":       func(m [][]byte) []byte { return proofOf(m[proofIndex])[:proofBytes-1] },
			"extended":  func(m [][]byte) []byte { return append(proofOf(m[proofIndex]), 0) },
			"reflected": func(m [][]byte) []byte { return proofOf(m[challengeIndex]) },
			"recorded":  func([][]byte) []byte { return proofOf(earlier.messages[proofIndex]) },
		} {
			r := newTrial(f)
			r.replace(proofIndex, func([]byte) []byte {
				proof := forge(r.messages)
				return append(f.head(f.proof, len(proof)), proof...)
			}).run(t)

			if !strings.Contains(Blame(r.acceptErr), "has another secret") {
				t.Errorf("%s: the %s proof gives the error %v", f.magic, name, r.acceptErr)
			}
		}
	}
}

// TestNoncesAreFresh checks that no byte of either nonce is constant, and that a recording convinces neither end.
//
// Promise: authentication.
func TestNoncesAreFresh(t *testing.T) {
	nonces := func(r *trial) []byte {
		hello, challenge := r.messages[helloIndex], r.messages[challengeIndex]
		return slices.Concat(hello[len(hello)-32:], challenge[len(challenge)-proofBytes-32:][:32])
	}

	for _, f := range formats {
		first := succeed(t, f)
		varies := make([]bool, len(nonces(first)))
		for range 16 {
			for i, b := range nonces(succeed(t, f)) {
				varies[i] = varies[i] || b != nonces(first)[i]
			}
		}
		if i := slices.Index(varies, false); i >= 0 {
			t.Errorf("%s: byte %d of the two nonces is constant", f.magic, i)
		}

		replay := newTrial(f)
		replay.meddle = func(index int, _ []byte) []byte { return first.messages[min(index, proofIndex)] }
		if replay.run(t); !errors.Is(replay.dialErr, ErrSecret) {
			t.Errorf("%s: a recorded challenge gives the error %v", f.magic, replay.dialErr)
		}

		recorded := recording(first.messages[helloIndex], first.messages[proofIndex])
		if _, err := first.acceptor.Accept(recorded, func(*Session) ([]byte, error) { return []byte("answer"), nil }); err == nil {
			t.Errorf("%s: a recorded dialer is accepted", f.magic)
		}
	}
}

// recording returns a connection whose other end sends some messages, and ignores all replies.
func recording(messages ...[]byte) io.ReadWriter {
	return struct {
		io.Reader
		io.Writer
	}{bytes.NewReader(slices.Concat(messages...)), io.Discard}
}

// A hello that the acceptor does not want gets no challenge, although the dialer has the key.
//
// Promise: authentication.
func TestRefusedHellos(t *testing.T) {
	for _, f := range formats {
		for name, change := range map[string]func(r *trial){
			"run":      func(r *trial) { r.dialer.Run = "other" },
			"version":  func(r *trial) { r.dialer.Version++ },
			"magic":    func(r *trial) { r.dialer.magic = "ringshm" },
			"rejected": func(r *trial) { r.answerErr = &Rejection{Reason: "no"} },
		} {
			r := newTrial(f)
			change(r)
			r.run(t)

			isChallenged := len(r.messages) > challengeIndex && bytes.Contains(r.messages[challengeIndex], []byte("answer"))
			if r.dialErr == nil || r.acceptErr == nil || isChallenged {
				t.Errorf("%s, %s: errors %v and %v, after the messages %q", f.magic, name, r.dialErr, r.acceptErr, r.messages)
			}
		}
	}
}

// The key that KeyFor returns replaces the party's own.
//
// Promise: authentication.
func TestOnlyTheChosenKeyPasses(t *testing.T) {
	guestKey := []byte("the key of a guest")
	for _, tt := range []struct {
		id   string
		key  []byte
		want error
	}{{"guest", guestKey, nil}, {"guest", testKey, ErrSecret}, {"owner", testKey, nil}, {"owner", guestKey, ErrSecret}, {"owner", nil, ErrSecret}} {
		r := newTrial(Gossip)
		r.dialer.ID, r.dialer.Key = tt.id, tt.key
		r.acceptor.KeyFor = func(h Hello) []byte { return map[string][]byte{"guest": guestKey}[h.ID] }
		r.run(t)

		if r.dialErr != tt.want || (r.acceptErr == nil) != (tt.want == nil) {
			t.Errorf("%s with %q: errors %v and %v, want %v", tt.id, tt.key, r.dialErr, r.acceptErr, tt.want)
		}
	}
}

// TestOnlyAProbeNeedsNoProof sends a hello of each kind, and nothing after it.
//
// Promise: authentication.
func TestOnlyAProbeNeedsNoProof(t *testing.T) {
	acceptor := newTrial(Gossip).acceptor
	for kind := range 256 {
		hello := Gossip.For(byte(kind)).encodeHello(Hello{Kind: byte(kind), Run: "run", ID: "a"}, newNonce())
		_, err := acceptor.Accept(recording(hello), func(*Session) ([]byte, error) { return nil, nil })
		if (err == nil) != (kind == Probe) {
			t.Errorf("kind %d: error %v", kind, err)
		}
	}
}

// TestBounds checks the sizes that an end accepts before the other has proved anything.
//
// Promise: hostile traffic.
func TestBounds(t *testing.T) {
	for _, f := range formats {
		message := func(kind byte, body []byte) io.ReadWriter { return recording(f.head(kind, len(body)), body) }

		for size, want := range map[int]error{1024: nil, 1025: ErrStranger} {
			if _, err := f.Read(message(f.proof, make([]byte, size)), f.proof); !errors.Is(err, want) {
				t.Errorf("%s: a body of %d bytes: error %v, want %v", f.magic, size, err, want)
			}
		}

		// Two empty names take two bytes, and the nonce takes the rest.
		for size, want := range map[int]error{0: ErrStranger, 33: ErrStranger, 34: nil} {
			if _, _, err := f.readHello(message(0, make([]byte, size))); !errors.Is(err, want) {
				t.Errorf("%s: a hello of %d bytes: error %v, want %v", f.magic, size, err, want)
			}
		}
		if _, _, err := f.readHello(message(0, bytes.Repeat([]byte{40}, 40))); !errors.Is(err, ErrStranger) {
			t.Errorf("%s: a name that ends after its hello: error %v", f.magic, err)
		}

		for size, want := range map[int]error{0: ErrStranger, 63: ErrStranger, 64: ErrSecret} {
			if _, err := newTrial(f).dialer.Dial(message(f.challenge, make([]byte, size)), Hello{}); !errors.Is(err, want) {
				t.Errorf("%s: a challenge of %d bytes: error %v, want %v", f.magic, size, err, want)
			}
		}
	}

	// A reason can quote the hello.
	var wire bytes.Buffer
	link := Party{Format: Link("tcp", "ringrun")}
	link.Refuse(&wire, strings.Repeat("x", 2000))
	_, err := link.Read(&wire, link.challenge)
	if r, ok := errors.AsType[*Refusal](err); !ok || len(r.Text) != maxReason {
		t.Errorf("a long reason arrives as %.80v, want a refusal of %d bytes", err, maxReason)
	}
}
