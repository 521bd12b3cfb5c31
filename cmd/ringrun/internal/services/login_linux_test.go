package services

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

func TestSSHConfiguredForATerminal(t *testing.T) {
	laptop, _ := newSSHHosts(t)
	laptop.put(".ssh/config", `StrictHostKeyChecking accept-new
LogLevel QUIET
RemoteCommand tmux attach
RequestTTY force
SessionType none
StdinNull yes
ForkAfterAuthentication yes
PermitLocalCommand yes
LocalCommand cat
ExitOnForwardFailure yes
LocalForward /missing/socket localhost:6006
Host closed
	HostName server
	Port 23
`)
	laptop.login("ringrun -H server trainer -steps 5").ends(0, "step 1")
	laptop.login("ringrun -H closed trainer -steps 5").ends(1, "no sshd listens")
}

// With a second factor, the user's own connection is the only way to a host.
func TestSSHUsesTheControlMaster(t *testing.T) {
	laptop, server := newSSHHosts(t)
	laptop.put(".ssh/config", laptop.read(".ssh/config")+"ControlPath /home/ada/master\nRemoteCommand tmux attach\n")
	laptop.run("ssh -o RemoteCommand=none -fNM server </dev/null >/dev/null 2>&1")
	server.run("rm .ssh/authorized_keys")
	laptop.login("ringrun -H server trainer -steps 5").ends(0, "step 1")
}

func TestSSHSlowLogin(t *testing.T) {
	notShort(t)
	laptop, server := newSSHHosts(t)
	server.put(".ssh/rc", "sleep 10\n")
	laptop.login("ringrun -H server trainer -steps 5").ends(0, "host server: the login takes more than 9s", "step 1")
}

// A site is a farm whose servers have their own settings of sshd. There ada has the password "sesame".
type site struct {
	*farm
	sshd map[*host]*process
}

const (
	passwordOnly = "-o PubkeyAuthentication=no"
	secondFactor = "-o AuthenticationMethods=publickey,password"
)

func newSite(c *cluster) *site {
	c.t.Helper()
	const hash = "$5$ringrun$ikA/IfYbILi.50z5DH9NGTEkNaCpwPaC8ShWziEIbz0"
	passwd := strings.Replace(readFile(c.t, c.path("passwd")), "ada:*:", "ada:"+hash+":", 1)
	check(c.t, os.WriteFile(c.path("passwd"), []byte(passwd), 0o644))

	s := &site{&farm{cluster: c, laptop: c.add("laptop", "laptop")}, map[*host]*process{}}
	c.start(exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", c.path("key"))).ends(0)
	c.append("hold", "")
	s.install(s.laptop)
	return s
}

// server adds a host whose sshd has these options.
func (s *site) server(name, options string) *host {
	s.t.Helper()
	return s.serveSSH(s.add(name, name), "/usr/sbin/sshd", options)
}

func (s *site) serveSSH(h *host, sshd, options string) *host {
	s.t.Helper()
	s.install(h)
	h.root("mount --bind /bin/true /usr/bin/sha256sum") // as in startSSHD
	s.sshd[h] = h.serve("mkdir /run/sshd && exec " + sshd + " -D -e -f /dev/null -h " + s.path("key") + " " + options)
	await(s.t, s.sshd[h].output, "Server listening")
	return h
}

// configure adds to the laptop's configuration of ssh.
func (s *site) configure(text string) { s.laptop.put(".ssh/config", s.laptop.read(".ssh/config")+text) }

// expectLog checks how often the sshd of a host has logged some words.
func (s *site) expectLog(h *host, words string, want int) {
	s.t.Helper()
	if log := s.sshd[h].output(); strings.Count(log, words) != want {
		s.t.Errorf("want %q %d times in the log of %s:\n%s", words, want, h.name, log)
	}
}

// finish returns the command for a run that ends at once.
func (s *site) finish(options string) string {
	return fmt.Sprintf("ringrun -silence 20s %s adder %s 1", options, s.path("absent"))
}

// ownTemp gives the laptop a /tmp that is empty, except for the folders of the test.
func (s *site) ownTemp() {
	s.laptop.root(fmt.Sprintf("mkdir /run/tmp && mount -t tmpfs none /run/tmp && for d in %s %s; do mkdir /run$d && mount --bind $d /run$d; done && "+
		"mount --rbind /run/tmp /tmp", binDir, s.dir))
}

// awaitNothingLeft waits until the laptop has no process of ada, and no folder of a master. It needs ownTemp.
func (s *site) awaitNothingLeft() {
	s.t.Helper()
	s.awaitNoProcess(s.laptop)
	expectNo(s.t, s.laptop.root("ls /tmp"), "rr-ssh")
}

// askpass returns the variables for an SSH_ASKPASS that gives this answer. It lists its questions in the file "asked".
func (s *site) askpass(answer string) string {
	s.laptop.put("askpass", `#!/bin/sh
mkdir ~/asking || echo "two at once" >>~/asked
echo "$1" >>~/asked
sleep "${TYPING:-0.3}"
rmdir ~/asking
echo `+answer)
	s.laptop.run("chmod +x askpass && : >asked")
	return "SSH_ASKPASS=" + home + "/askpass SSH_ASKPASS_REQUIRE=force "
}

func (s *site) expectQuestions(want int) {
	s.t.Helper()
	if asked := s.laptop.read("asked"); strings.Count(asked, "\n") != want {
		s.t.Errorf("want %d questions, one at a time:\n%s", want, asked)
	}
}

// inTerminal starts a script on the laptop in a terminal, and returns its keyboard.
func (s *site) inTerminal(script string) (*process, io.Writer) {
	cmd := s.laptop.command(userID, "env", "--default-signal", "HOME="+home, "script", "-qefc", "cd && "+script, "/dev/null")
	keyboard, err := cmd.StdinPipe()
	check(s.t, err)
	return s.start(cmd), keyboard
}

func TestSSHLogsInOnce(t *testing.T) {
	s := newSite(newMergeCluster(t))
	s.ownTemp()
	a := s.server("a", "")
	b := s.server("b", secondFactor+" -o MaxSessions=1")
	a.run("rm .cache/ringrun/*/adder")
	s.configure("ControlMaster auto\nControlPath ~/master-%h\nControlPersist yes\n")
	temp := proc.Quote(home + "/100% of a name")
	s.laptop.run("mkdir " + temp)

	for starts := 1; starts <= 2; starts++ {
		output := s.laptop.login(s.askpass("sesame") + "TMPDIR=" + temp + " " + s.finish("-H a,b")).ends(0)
		expectNo(t, output, "host [ab]:")
		s.expectLog(a, "Accepted", starts)
		s.expectLog(b, "Accepted", starts)
		s.expectQuestions(1)
		s.awaitNothingLeft()
	}
}

func TestSSHKeepsTheConfiguration(t *testing.T) {
	s := newSite(newCluster(t))
	a := s.server("a", "-o 'AcceptEnv SET SENT'")
	s.configure("SetEnv SET=1\nSendEnv SENT\nForwardAgent yes\nLocalForward 6006 localhost:22\nRemoteForward 6007 localhost:22\n")
	s.laptop.put("look", "#!/bin/sh\necho set $SET, sent $SENT, display $DISPLAY.\nssh-add -l\nss -Hltn\nexec sleep 1000\n")

	l := s.laptop.login("chmod +x look && SENT=2 ssh-agent ringrun -H a ./look")
	expect(t, await(t, l.output, `127\.0\.0\.1:6007`), `set 1, sent 2, display \.`, "The agent has no identities")
	expect(t, s.laptop.run("ssh-keyscan -t ed25519 -p 6006 localhost"), "ssh-ed25519")
	s.expectLog(a, "Accepted", 1)
}

func TestSSHLeavesNothing(t *testing.T) {
	for _, ending := range []string{"KILL", "INT", "detach"} {
		t.Run(ending, func(t *testing.T) {
			s := newSite(newCluster(t))
			s.ownTemp()
			s.server("gate", "")
			a, b := s.server("a", ""), s.server("b", "")
			s.configure("Host b\nProxyJump gate\n")

			if ending == "detach" {
				s.ringrun(s.laptop, fmt.Sprintf("-detach -H a,b adder %s %d", s.path("hold"), farmEpochs)).ends(0)
				s.awaitNothingLeft()
				s.awaitGroup(a, b)
				return
			}
			l := s.train(s.laptop, "-H a,b")
			s.awaitGroup(a, b)
			l.signal(ending)
			s.awaitNothingLeft()
			s.awaitNoProcess(a, b)
		})
	}
}

// A shutdown sends its signals to the clients of the masters too.
func TestSSHOutlastsSignals(t *testing.T) {
	s := newSite(newCluster(t))
	a := s.server("a", "")
	l := s.train(s.laptop, "-H a")
	s.awaitGroup(a)

	const list = "pgrep -u ada -x 'ssh|sh'"
	before := s.laptop.root(list)
	s.laptop.root("all=$(" + list + "); kill -TERM $all; kill -HUP $all")
	s.awaitGroup(a)
	s.awaitGroup(a)
	if after := s.laptop.root(list); after != before {
		t.Errorf("the processes of the connection were %q, and are %q", before, after)
	}

	s.release()
	l.ends(0, rightResult)
}

func TestSSHAsksOnTheTerminal(t *testing.T) {
	s := newSite(newCluster(t))
	s.ownTemp()
	a, b := s.server("a", passwordOnly), s.server("b", secondFactor)

	l, keyboard := s.inTerminal(s.finish("-H a,b"))
	for i, answer := range []string{"mistyped", "sesame", "sesame"} {
		await(t, l.output, fmt.Sprintf(`(?s)(ringrun: host .: ada@.'s password: .*){%d}`, i+1))
		fmt.Fprintln(keyboard, answer)
	}
	expectNo(t, l.ends(0, "please try again"), "sesame")
	s.expectLog(a, "Accepted", 1)
	s.expectLog(b, "Accepted", 1)

	l, keyboard = s.inTerminal("trap : INT; " + s.finish("-H a,b") + "; echo status $?; stty -a")
	await(t, l.output, "password: ")
	fmt.Fprint(keyboard, "ses\x03")
	l.ends(0, "status 130", " echo ")
	s.awaitNothingLeft()
}

func TestSSHAsksForAJumpHost(t *testing.T) {
	s := newSite(newCluster(t))
	gate, a := s.server("gate", passwordOnly), s.server("a", "")
	s.configure("Host a\nProxyJump gate\n")
	s.laptop.login(s.finish("-H a")).ends(1, "ada@gate's password: a jump host asks .* nobody to ask; start ringrun in the foreground")

	// Typing takes longer than sshd may take to answer.
	s.laptop.run("ssh-keygen -q -p -N sesame -f .ssh/id_ed25519")
	s.laptop.login(s.askpass("sesame") + "TYPING=9 " + s.finish("-H a")).ends(0)
	s.expectQuestions(2)
	s.expectLog(gate, "Failed password", 0)
	s.expectLog(a, "Accepted", 1)

	// With nobody to ask, a key with a passphrase is skipped, also for a jump host.
	s.server("gate2", "")
	s.laptop.run("mv .ssh/id_ed25519 locked && rm .ssh/config")
	s.laptop.put("locked.pub", readFile(t, s.path("key.pub")))
	s.laptop.put("open", readFile(t, s.path("key")))
	s.laptop.run("chmod 600 open")
	s.configure("IdentityFile ~/locked\nIdentityFile ~/open\nHost a\nProxyJump gate2\n")
	s.laptop.login(s.finish("-H a")).ends(0)
}

func TestSSHRepeatsNoRejectedLogin(t *testing.T) {
	s := newSite(newCluster(t))
	a := s.server("a", passwordOnly)
	gate := s.server("gate", "-o AuthorizedKeysFile=none -o PasswordAuthentication=no -o KbdInteractiveAuthentication=no -o LogLevel=VERBOSE")
	s.configure("Host behind\nProxyJump gate\n")

	// With -checkpoint, a start that fails looks for an earlier run on the hosts.
	s.laptop.login(s.finish("-H a")).ends(1, "to type a password, start ringrun in the foreground")
	s.laptop.login(s.askpass("wrong")+s.finish("-checkpoint saved -H a")).ends(1, "host a: .* was not accepted")
	s.expectLog(a, "Failed password", 1)
	s.laptop.login(s.finish("-checkpoint saved -H behind")).ends(1, "ada@gate: Permission denied")
	s.expectLog(gate, "Failed publickey", 1)

	s.laptop.run("rm .ssh/known_hosts")
	s.laptop.login(s.askpass("yes")+s.finish("-H a")).ends(1, "the host key is not in this user's known_hosts")
	s.expectQuestions(0)
}

func TestSSHAsksOnlyAtTheStart(t *testing.T) {
	s := newSite(newCluster(t))
	a := s.server("a", passwordOnly+" -o LogLevel=VERBOSE")
	ringrun := s.askpass("sesame") + "ringrun "
	l := s.laptop.login(fmt.Sprintf("%s -H a adder %s %d", ringrun, s.path("hold"), farmEpochs))
	s.awaitGroup(a)

	// The connection outlasts a network that is down for a while.
	s.laptop.cutOff()
	await(t, l.output, "no answer for 15s")
	s.laptop.reconnect()
	await(t, l.output, "(?s)no answer for 15s.*: step ")
	s.expectLog(a, "Connection from", 1)

	// Without it the run goes on, and a launcher that attaches needs the password once.
	s.laptop.root("kill -KILL $(pgrep -x ssh)")
	await(t, s.sshd[a].output, "closed by authenticating user")
	s.awaitGroup(a)
	s.expectQuestions(1)

	attached := s.laptop.login(ringrun + "attach")
	await(t, attached.output, ": step ")
	s.release()
	attached.ends(0, "fetched from host a")
	s.expectQuestions(2)
}

// plainSSH returns the variable for an ssh with options that take precedence over those of ringrun.
func (s *site) plainSSH(options string) string {
	s.laptop.put("bin/ssh", "#!/bin/sh\nexec /usr/bin/ssh "+options+` "$@"`)
	s.laptop.run("chmod +x bin/ssh")
	return "PATH=~/bin:$PATH "
}

func TestSSHWithoutSharing(t *testing.T) {
	s := newSite(newCluster(t))
	s.ownTemp()
	s.server("a", "")
	for _, options := range []string{"-o ControlMaster=no", "-o ControlPath=none", "-o ControlPath=/home/ada/missing/master"} {
		expectNo(t, s.laptop.login(s.plainSSH(options)+s.finish("-H a")).ends(0), "host a:")
		s.awaitNothingLeft()
	}
}

func TestSSHServerRefusesFurtherSessions(t *testing.T) {
	s := newSite(newCluster(t))
	s.server("a", "-o MaxSessions=1")

	// The master takes the only session.
	s.laptop.put("bin/ssh", `#!/bin/sh
[ "$1" != -N ] || { shift; set -- "$@" sleep 1000; }
exec /usr/bin/ssh "$@"`)
	expectNo(t, s.laptop.login("chmod +x bin/ssh && PATH=~/bin:$PATH "+s.finish("-H a")).ends(0), "host a:")
}

func TestSSHCopyOutlivesTheConnection(t *testing.T) {
	s := newSite(newCluster(t))
	a := s.server("a", "")
	a.run("rm .cache/ringrun/*/adder")
	a.root(`nft 'table ip t { chain in { type filter hook input priority 0; tcp dport 22 quota over 1 mbytes numgen inc mod 1000000 == 0 reject with tcp reset; }; }'`)
	s.laptop.login(s.finish("-H a")).ends(0, "copy adder: interrupted: .*(reset|Broken pipe).*; trying again")
}

func TestSSHRepeatsALoginThatIsTurnedAway(t *testing.T) {
	s := newSite(newCluster(t))
	a := s.server("a", "")
	a.root(`nft 'table ip t { chain in { type filter hook input priority 0; tcp dport 22 tcp flags syn numgen inc mod 2 == 0 reject with tcp reset; }; }'`)
	s.laptop.login(s.finish("-H a")).ends(0)
	s.laptop.login(s.plainSSH("-o ControlMaster=no") + s.finish("-H a")).ends(0)

	// This jump host drops a login while another is under way.
	gate := s.server("gate", "-o MaxStartups=1")
	s.server("b", "")
	s.server("c", "")
	s.configure("Host b c\nProxyJump gate\n")
	s.laptop.login(s.finish("-H b,c")).ends(0)
	s.expectLog(gate, "Accepted", 2)
}

func TestSSHManyHostsBehindAJumpHost(t *testing.T) {
	notShort(t)
	s := newSite(newCluster(t))
	gate := s.server("gate", "")
	var names []string
	for i := range 32 {
		h := s.server(fmt.Sprint("h", i), "")
		s.servers = append(s.servers, h)
		names = append(names, h.name)
	}
	s.configure("Host h*\nProxyJump gate\n")

	l := s.laptop.login(fmt.Sprintf("ringrun -silence 1m -H %s adder %s %d", strings.Join(names, ","), s.path("hold"), farmEpochs))
	await(t, l.output, "step .* among 32$")
	s.expectLog(gate, "Accepted", len(names))
	for _, h := range s.servers {
		s.expectLog(h, "Accepted", 1)
	}
}
