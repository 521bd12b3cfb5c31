package rtc

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pion/dtls/v2"
	"github.com/pion/ice/v2"
	"github.com/pion/logging"
	"github.com/pion/stun"
	"github.com/pion/webrtc/v3"
	"go.uber.org/zap"
)

// The wrapper around pion, the WebRTC library: its settings, the creation of offers and answers, and
// an adapter for its logs. ICE finds a pair of addresses, DTLS agrees on keys, SRTP carries the packets.

// A conn is a pion PeerConnection with one track. Dial and Accept open it, and a link uses it.
type conn struct {
	pc          *webrtc.PeerConnection
	dtls        *webrtc.DTLSTransport
	track       *track
	sockets     *sockets
	private     *ecdh.PrivateKey // nil once the track has its keys
	publicKey   string           // in hex
	keyPackets  uint64
	gather      time.Duration // how long to wait for addresses from STUN and TURN servers
	slowServers func()        // called when the servers take longer than gather
	failed      chan struct{} // closed when DTLS has failed
	silent      atomic.Bool   // ICE has heard nothing for Transport.silence
	changed     chan struct{} // signals that silent has; capacity 1
	checked     chan struct{} // signals an authentic ICE check of the other end; capacity 1
}

const (
	keepalive = 2 * time.Second // ICE sends one if it has sent or heard nothing for so long
	silence   = 5 * time.Second // after which ICE reports that the path is silent
	// iceFailure is the silence after which ICE closes its sockets. It must never come, since the link
	// decides that (consent.go), and 0 would make ICE give up its search for a path after the first silence.
	iceFailure = 100 * 365 * 24 * time.Hour
	// replayPackets is how many packets may overtake one before SRTP drops it as a replay.
	replayPackets = 1024
)

func (t *Transport) newConn() (*conn, error) {
	n, err := newSockets(t.cfg.Local)
	if err != nil {
		return nil, fmt.Errorf("rtc: network: %w", err)
	}
	n.wrap = t.wrapSocket
	private, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("rtc: new key: %w", err)
	}
	servers, gather := t.servers()
	c := &conn{
		track:       newTrack(),
		sockets:     n,
		private:     private,
		publicKey:   hex.EncodeToString(private.PublicKey().Bytes()),
		keyPackets:  t.keyPackets,
		gather:      gather,
		slowServers: t.recheckServers,
		failed:      make(chan struct{}),
		changed:     make(chan struct{}, 1),
		checked:     make(chan struct{}, 1),
	}
	var media webrtc.MediaEngine
	if err := media.RegisterCodec(codec, c.track.Kind()); err != nil {
		return nil, fmt.Errorf("rtc: codec: %w", err)
	}
	policy := webrtc.ICETransportPolicyAll
	if t.cfg.RelayOnly {
		policy = webrtc.ICETransportPolicyRelay
	}
	api := webrtc.NewAPI(webrtc.WithSettingEngine(t.settings(c)), webrtc.WithMediaEngine(&media))
	// pion generates a certificate for each connection.
	if c.pc, err = api.NewPeerConnection(webrtc.Configuration{ICEServers: servers, ICETransportPolicy: policy}); err != nil {
		return nil, fmt.Errorf("rtc: new connection: %w", err)
	}
	sender, err := c.pc.AddTrack(c.track)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("rtc: new track: %w", err), c.pc.GracefulClose())
	}
	c.dtls = sender.Transport()
	c.listen()
	return c, nil
}

// settings returns pion's settings for c.
func (t *Transport) settings(c *conn) (s webrtc.SettingEngine) {
	s.SetNet(c.sockets)
	s.LoggerFactory = logs{t.cfg.Logger}
	s.SetIncludeLoopbackCandidate(t.cfg.Loopback || c.sockets.own != nil)
	s.SetICEMulticastDNSMode(ice.MulticastDNSModeDisabled)
	s.SetNetworkTypes([]webrtc.NetworkType{webrtc.NetworkTypeUDP4, webrtc.NetworkTypeUDP6})
	s.DisableActiveTCP(true)
	s.SetICETimeouts(t.silence, iceFailure, keepalive)
	// After an outage a NAT may map the other end to another address. Its keepalives, which are
	// authenticated, then come from there, and the connection follows them.
	s.SetICEBindingRequestHandler(func(*stun.Message, ice.Candidate, ice.Candidate, *ice.CandidatePair) bool {
		notify(c.checked)
		return c.silent.Load()
	})
	// How long to wait for a better pair of addresses; by default it is up to 2 s.
	s.SetSrflxAcceptanceMinWait(100 * time.Millisecond)
	s.SetPrflxAcceptanceMinWait(200 * time.Millisecond)
	s.SetRelayAcceptanceMinWait(500 * time.Millisecond)
	// The acceptor learns first that ICE has succeeded, so as the server it is ready for the first flight.
	_ = s.SetAnsweringDTLSRole(webrtc.DTLSRoleServer) // fails only for other values
	// By default a lost flight costs a second. ICE has seen that the address is real already.
	s.SetDTLSRetransmissionInterval(100 * time.Millisecond)
	s.SetDTLSInsecureSkipHelloVerify(true)
	s.SetSRTPProtectionProfiles(dtls.SRTP_AEAD_AES_128_GCM)
	s.SetSRTPReplayProtectionWindow(replayPackets)
	s.BufferFactory = c.track.newSink
	return s
}

// path describes the pair of addresses that the connection uses.
func (c *conn) path() string {
	pair, err := c.dtls.ICETransport().GetSelectedCandidatePair()
	if err != nil || pair == nil {
		return "unknown addresses"
	}
	name := func(a *webrtc.ICECandidate) string {
		s := net.JoinHostPort(a.Address, fmt.Sprint(a.Port))
		if a.Typ == webrtc.ICECandidateTypeRelay {
			return "TURN server " + s
		}
		return s
	}
	return name(pair.Local) + " to " + name(pair.Remote)
}

// listen sets the callbacks. None of them blocks.
func (c *conn) listen() {
	c.pc.OnICEConnectionStateChange(func(s webrtc.ICEConnectionState) {
		if silent := s == webrtc.ICEConnectionStateDisconnected; c.silent.Swap(silent) != silent {
			notify(c.changed)
		}
	})
	fail := sync.OnceFunc(func() { close(c.failed) })
	c.pc.OnConnectionStateChange(func(s webrtc.PeerConnectionState) {
		if s == webrtc.PeerConnectionStateFailed {
			fail()
		}
	})
}

// notify wakes the reader of a channel of capacity 1, without waiting for it.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// offer returns the description with which the other side can answer.
func (c *conn) offer(ctx context.Context) (string, error) {
	d, err := c.pc.CreateOffer(nil)
	if err != nil {
		return "", fmt.Errorf("rtc: offer: %w", err)
	}
	return c.describe(ctx, d)
}

// answer takes the other side's offer and returns the description for it.
func (c *conn) answer(ctx context.Context, offer description) (string, error) {
	if err := c.setRemote(offer); err != nil {
		return "", fmt.Errorf("rtc: offer received: %w", err)
	}
	d, err := c.pc.CreateAnswer(nil)
	if err != nil {
		return "", fmt.Errorf("rtc: answer: %w", err)
	}
	return c.describe(ctx, d)
}

// setRemote takes the other side's description, and gives the track its keys.
func (c *conn) setRemote(d description) (err error) {
	c.track.sealer, c.track.opener, err = agreeOnKeys(c.private, d.publicKey, c.keyPackets)
	if err != nil {
		return fmt.Errorf("public key: %w", err)
	}
	c.private = nil
	return c.pc.SetRemoteDescription(d.SessionDescription)
}

// describe sets d as the local description and returns it with our candidate addresses. Local
// addresses are known at once; c.gather bounds the wait for those from servers.
func (c *conn) describe(ctx context.Context, d webrtc.SessionDescription) (string, error) {
	found := make(chan struct{}) // closed at the first address
	first := sync.OnceFunc(func() { close(found) })
	c.pc.OnICECandidate(func(address *webrtc.ICECandidate) {
		if address != nil {
			first()
		}
	})
	gathered := webrtc.GatheringCompletePromise(c.pc)
	if err := c.pc.SetLocalDescription(d); err != nil {
		return "", fmt.Errorf("rtc: %s: %w", d.Type, err)
	}
	patience := time.NewTimer(c.gather)
	defer patience.Stop()
	enough := (<-chan struct{})(nil)
	for waiting := true; waiting; {
		select {
		case <-patience.C:
			enough = found
			c.slowServers()
		case <-enough:
			waiting = false
		case <-gathered:
			waiting = false
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
	sdp := c.pc.LocalDescription().SDP
	if !strings.Contains(sdp, "a=candidate:") {
		return "", errors.New("rtc: this host has no address to offer (Config.Loopback offers 127.0.0.1)")
	}
	return sdp, nil
}

// certificate returns the SHA-256 of the certificate that the other side presented, if any.
func (c *conn) certificate() (sum [32]byte, shown bool) {
	der := c.dtls.GetRemoteCertificate()
	return sha256.Sum256(der), len(der) > 0
}

// roundTrip returns how long ICE's checks took on the pair of addresses in use.
func (c *conn) roundTrip() time.Duration {
	for _, s := range c.pc.GetStats() {
		if p, ok := s.(webrtc.ICECandidatePairStats); ok && p.Nominated && p.CurrentRoundTripTime > 0 {
			return time.Duration(p.CurrentRoundTripTime * float64(time.Second))
		}
	}
	return 0
}

// failure returns why the connection failed, given the fingerprint that the
// other side announced.
func (c *conn) failure(announced [32]byte) error {
	if sum, shown := c.certificate(); shown && sum != announced {
		return fmt.Errorf("%w: SHA-256 %x, announced %x", errCertificate, sum[:8], announced[:8])
	}
	return fmt.Errorf("rtc: connection failed (ICE %s, DTLS %s)", c.pc.ICEConnectionState(), c.dtls.State())
}

// errCertificate reports that the DTLS certificate does not match the signalled fingerprint.
var errCertificate = errors.New("rtc: the peer's certificate is not the one that it announced")

// close ends the connection and waits for pion's goroutines.
func (c *conn) close() (err error) {
	// If ICE connects during the call, ICETransport.stop of pion v3.3.6 can read its mux without a lock
	// and panic on nil. The sockets are closed by then, so it is safe to recover.
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("rtc: close: %v", p)
		}
	}()
	c.track.receive(nil)
	return errors.Join(c.settle(), c.pc.GracefulClose())
}

// closeTime bounds each wait while a connection closes.
const closeTime = time.Second

// settle ends a DTLS handshake that is under way, and waits for its outcome. pion deadlocks if it
// is closed after the handshake has succeeded and a packet has arrived, but before it accepts packets.
func (c *conn) settle() (err error) {
	select {
	case <-c.track.started:
		return nil
	default:
	}
	if c.dtls.State() == webrtc.DTLSTransportStateNew {
		return nil
	}
	err = c.dtls.ICETransport().GracefulStop()
	patience := time.NewTimer(closeTime)
	defer patience.Stop()
	select {
	case <-c.track.started:
	case <-c.failed:
	case <-patience.C:
	}
	return err
}

// logs forwards pion's logs to zap, all at debug level: pion warns of many events that
// are normal when connections open and close.
type logs struct{ *zap.Logger }

func (l logs) NewLogger(scope string) logging.LeveledLogger {
	return logger{l.Named("pion." + scope).Sugar()}
}

type logger struct{ to *zap.SugaredLogger }

// pion's trace and debug messages concern single packets, and are dropped.

func (l logger) Trace(string)          {}
func (l logger) Tracef(string, ...any) {}
func (l logger) Debug(string)          {}
func (l logger) Debugf(string, ...any) {}

func (l logger) Info(msg string)                   { l.to.Debug(msg) }
func (l logger) Infof(format string, args ...any)  { l.to.Debugf(format, args...) }
func (l logger) Warn(msg string)                   { l.to.Debug(msg) }
func (l logger) Warnf(format string, args ...any)  { l.to.Debugf(format, args...) }
func (l logger) Error(msg string)                  { l.to.Debug(msg) }
func (l logger) Errorf(format string, args ...any) { l.to.Debugf(format, args...) }
