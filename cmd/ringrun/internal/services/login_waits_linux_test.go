package services

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Logins that wait for the user, and servers that have little patience with them.

// unfinished is in the log of sshd for each login that the client has given up.
const unfinished = "by authenticating user"

// newServer is server for an OpenSSH that has PerSourcePenalties.
func (s *site) newServer(name, options string) *host {
	s.t.Helper()
	sshd := filepath.Join(os.Getenv("TEST_TOOLS"), "openssh/bin/sshd")
	if _, err := os.Stat(sshd); err != nil {
		s.t.Skip("TEST_TOOLS names no folder with openssh, which .ci/run full installs")
	}

	h := s.add(name, name)
	h.root("mount -t tmpfs -o mode=755 none /var && mkdir /var/empty")
	return s.serveSSH(h, sshd, options)
}

// greet returns the command for a run that needs no training, and so little time on many hosts.
func (s *site) greet(options string) string {
	s.laptop.put("project/greet", "#!/bin/sh\necho greetings\n")
	s.laptop.run("chmod +x project/greet")
	return "env -C project ringrun -silence 20s " + options + " ./greet"
}

func TestSSHSameAnswerTwice(t *testing.T) {
	s := newSite(newCluster(t))
	s.server("gate", "")
	s.server("inner", "")
	s.server("a", "")
	s.configure("Host a\nProxyJump gate,inner\n")
	s.laptop.run("ssh-keygen -q -p -N sesame -f .ssh/id_ed25519")

	expectNo(t, s.laptop.login(s.askpass("sesame")+s.greet("-H a")).ends(0, "greetings"), "sesame")
	s.expectQuestions(3)
	s.laptop.login(s.askpass("wrong")+s.greet("-H a")).ends(1, "host a: .* was not accepted")

	// Here one ssh asks twice, in the same words.
	b := s.server("b", "-o UsePAM=yes -o AuthenticationMethods=keyboard-interactive,keyboard-interactive")
	b.root(`printf 'auth required pam_unix.so nodelay\naccount required pam_permit.so\nsession required pam_permit.so\n' >/run/pam && ` +
		"mount --bind /run/pam /etc/pam.d/sshd")
	s.laptop.login(s.askpass("sesame")+s.greet("-H b")).ends(0, "greetings")
	s.expectQuestions(2)
	s.laptop.login(s.askpass("wrong")+s.greet("-H b")).ends(1, "host b: .* was not accepted")
}

func TestSSHJumpHostWithPenalties(t *testing.T) {
	for name, proxy := range map[string]string{"ProxyJump": "ProxyJump gate", "ProxyCommand": "ProxyCommand ssh -W %h:%p gate"} {
		t.Run(name, func(t *testing.T) {
			s := newSite(newCluster(t))
			gate := s.newServer("gate", "-o AuthorizedKeysFile=none")
			names := []string{"a", "b", "c", "d", "e"}
			for _, name := range names {
				s.server(name, "")
			}
			s.configure("Host ?\n" + proxy + "\n")
			all := "-H " + strings.Join(names, ",")

			s.laptop.login(s.askpass("sesame")+s.greet(all)).ends(0, "greetings")
			s.expectQuestions(len(names))
			s.expectLog(gate, unfinished, 0)

			// A start that fails costs one login. With -checkpoint it looks for an earlier run on the other hosts.
			s.laptop.login(s.askpass("wrong")+s.greet("-checkpoint saved "+all)).ends(1, "was not accepted")
			s.expectLog(gate, "Failed password", 1)
			s.laptop.login(s.greet("-checkpoint saved "+all)).ends(1, "nobody to ask")
			await(t, s.sshd[gate].output, "(?s)"+unfinished+".*"+unfinished)
			s.expectLog(gate, unfinished, 2)
		})
	}
}

// The user takes longer for all hosts than a server waits for one.
func TestSSHSlowTyping(t *testing.T) {
	s := newSite(newCluster(t))
	var servers []*host
	for _, name := range []string{"a", "b", "c"} {
		servers = append(servers, s.server(name, passwordOnly+" -o LoginGraceTime=12"))
	}

	s.laptop.login(s.askpass("sesame")+"TYPING=5 "+s.greet("-H a,b,c")).ends(0, "greetings")
	for _, h := range servers {
		s.expectLog(h, "Accepted", 1)
		s.expectLog(h, unfinished, 0)
	}
}

// The question of the slow host comes while the user types for the other, and its server does not wait so long.
func TestSSHLoginExpiresInTheQueue(t *testing.T) {
	s := newSite(newCluster(t))
	s.server("a", passwordOnly)
	slow := s.server("slow", "-o LoginGraceTime=12 -o AuthorizedKeysFile=none -o 'AuthorizedKeysCommand=/bin/sleep 5' -o AuthorizedKeysCommandUser=root")
	s.configure("Match originalhost a exec \"sleep 1\"\n")

	variables := s.askpass("sesame")
	s.laptop.run(`sed -i '1a case $1 in *@a*) TYPING=14 ;; esac' askpass`)
	s.laptop.login(variables+s.greet("-H a,slow")).ends(0, "greetings")
	s.expectQuestions(3)
	s.expectLog(slow, "Accepted", 1)
}

// linkServer adds a host that shows a link, and lets a login pass once the file "confirmed" exists.
func (s *site) linkServer(name string) *host {
	h := s.server(name, "-o Banner=/run/banner -o AuthorizedKeysFile=none -o AuthorizedKeysCommand=/run/keys -o AuthorizedKeysCommandUser=root")
	keys := fmt.Sprintf(`#!/bin/sh\nuntil [ -e %s ]; do sleep 0.2; done\ncat %s\n`, s.path("confirmed"), s.path("key.pub"))
	h.root("echo Confirm at https://login.invalid/7f3a >/run/banner && printf '" + keys + "' >/run/keys && chmod 755 /run/keys")
	return h
}

func TestSSHShowsALink(t *testing.T) {
	for name, config := range map[string]string{"host": "LogLevel ERROR\n", "jump host": "Host a\nProxyJump gate\n"} {
		t.Run(name, func(t *testing.T) {
			s := newSite(newCluster(t))
			var asker *host
			if name == "host" {
				asker = s.linkServer("a")
			} else {
				asker = s.linkServer("gate")
				s.server("a", "")
			}
			s.configure(config)

			// The user confirms later than sshd may take to answer.
			l := s.laptop.login(s.greet("-H a"))
			await(t, l.output, `(?s)host a: Confirm at https://login\.invalid/7f3a.*waiting up to 10m`)
			s.append("confirmed", "")
			l.ends(0, "greetings")
			s.expectLog(asker, unfinished, 0)
		})
	}
}

// A proxy may wait for the user, but not for a dead host. A host that has answered may be slow.
func TestSSHWaitsBehindAJumpHost(t *testing.T) {
	s := newSite(newCluster(t))
	s.server("gate", "")
	s.server("dead", "").root(`nft 'table ip t { chain in { type filter hook input priority 0; tcp dport 22 drop; }; }'`)
	s.linkServer("slow").root(": >/run/banner")
	s.configure("Host dead slow\nProxyJump gate\n")

	s.laptop.login(s.greet("-H dead")).ends(1, "host dead: no answer through the proxy within 8s")

	l := s.laptop.login(s.greet("-H slow"))
	await(t, l.output, "the login takes more than 9s")
	s.append("confirmed", "")
	l.ends(0, "greetings")
}

// The first host is idle while the user types for the second.
func TestSSHServerClosesIdleConnections(t *testing.T) {
	const strict = passwordOnly + " -o UnusedConnectionTimeout=4 -o MaxSessions=1 -o 'ChannelTimeout=session*=4'"
	s := newSite(newCluster(t))
	s.ownTemp()
	a, b := s.server("a", strict), s.newServer("b", strict)

	s.laptop.login(s.askpass("sesame")+"TYPING=12 "+s.greet("-H a,b")).ends(0, "greetings")
	s.expectQuestions(2)
	for _, h := range []*host{a, b} {
		s.expectLog(h, "Accepted", 1)
		s.expectLog(h, "no more sessions", 0)
	}
	s.awaitNothingLeft()
	s.awaitNoProcess(a, b)
}
