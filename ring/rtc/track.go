package rtc

import (
	"encoding/binary"
	"io"
	"sync"

	"github.com/pion/rtp"
	"github.com/pion/transport/v2/packetio"
	"github.com/pion/webrtc/v3"

	"github.com/ringrun/ringrun/ring/internal/keys"
)

// The packets of a link travel as the payload of SRTP, in one track each way with a private codec.
// pion neither repeats nor paces them.
//
// SRTP encrypts and authenticates each packet with AES-GCM, under a key for each direction that the
// DTLS handshake yields. Its nonce is the packet counter, so none repeats, and it drops replayed
// packets. No data travels in DTLS records, whose nonces pion draws at random: a fast link that lives
// for days would repeat one, and then packets could be forged.
//
// The payload is sealed under keys that are renewed (keys.go). The low 16 bits of its number are RTP's
// sequence number, and the high 32 bits are RTP's timestamp. SRTP refuses to send more packets than that.

// codec is what the descriptions call the packets of a link.
var codec = webrtc.RTPCodecParameters{
	RTPCodecCapability: webrtc.RTPCodecCapability{MimeType: "video/x-ringrun", ClockRate: 90000},
	PayloadType:        96,
}

// rtpHeaderBytes is the size of an RTP header without extensions, the only kind that a track sends.
const rtpHeaderBytes = 12

// A track sends and receives the packets of one connection. It implements webrtc.TrackLocal.
type track struct {
	out    webrtc.TrackLocalWriter // set by Bind, before started is closed
	header rtp.Header              // of the last packet

	// The ciphers are set before the first call of send or receive. Each has a buffer for its results.
	sealer         *keys.Sequence
	opener         *opener
	sealed, opened []byte

	started chan struct{} // closed when SRTP has its keys, and pion accepts packets
	start   func()        // closes started, once

	deliver  func(packet []byte) // nil: packets are dropped
	attached chan struct{}       // closed when deliver is set
	attach   sync.Once
}

func newTrack() *track {
	t := &track{started: make(chan struct{}), attached: make(chan struct{})}
	t.start = sync.OnceFunc(func() { close(t.started) })
	return t
}

func (t *track) ID() string                            { return "link" }
func (t *track) RID() string                           { return "" }
func (t *track) StreamID() string                      { return "ring" }
func (t *track) Kind() webrtc.RTPCodecType             { return webrtc.RTPCodecTypeVideo }
func (t *track) Unbind(webrtc.TrackLocalContext) error { return nil }

// Bind is called by pion when both descriptions are known.
func (t *track) Bind(c webrtc.TrackLocalContext) (webrtc.RTPCodecParameters, error) {
	t.out = c.WriteStream()
	t.header = rtp.Header{Version: 2, PayloadType: uint8(codec.PayloadType), SSRC: uint32(c.SSRC())}
	return codec, nil
}

// send sends a packet; one goroutine at a time may call it. It fails only if the connection is
// closed: to pion an error of the socket is a lost packet.
func (t *track) send(packet []byte) error {
	number := t.sealer.Count()
	t.sealed = t.sealer.Seal(t.sealed[:0], packet)
	t.header.SequenceNumber = uint16(number)
	t.header.Timestamp = uint32(number >> 16)
	_, err := t.out.WriteRTP(&t.header, t.sealed)
	return err
}

// receive has deliver called with each packet that arrives, or none if it is nil. deliver must not
// block or keep the packet. Only the first call counts; until then packets wait in pion.
func (t *track) receive(deliver func(packet []byte)) {
	t.attach.Do(func() {
		t.deliver = deliver
		close(t.attached)
	})
}

// open delivers the payload of an RTP packet, if it is authentic.
func (t *track) open(p []byte) {
	number := uint64(binary.BigEndian.Uint32(p[4:]))<<16 | uint64(binary.BigEndian.Uint16(p[2:]))
	if packet, ok := t.opener.open(t.opened[:0], p[rtpHeaderBytes:], number); ok {
		t.opened = packet
		t.deliver(packet)
	}
}

// newSink is pion's BufferFactory. pion asks for a buffer for RTCP when it has begun to receive.
func (t *track) newSink(kind packetio.BufferPacketType, _ uint32) io.ReadWriteCloser {
	if kind == packetio.RTPBufferPacket {
		return sink{t}
	}
	t.start()
	return sink{}
}

// A sink takes the place of the buffer into which pion writes decrypted packets. It delivers them to
// its track at once, which saves a copy and a change of goroutine for each. Without a track it drops them.
type sink struct{ track *track }

func (s sink) Write(p []byte) (int, error) {
	if t := s.track; t != nil && len(p) >= rtpHeaderBytes {
		if <-t.attached; t.deliver != nil {
			t.open(p)
		}
	}
	return len(p), nil
}

func (sink) Read([]byte) (int, error) { return 0, io.EOF }
func (sink) Close() error             { return nil }
