package services

import "testing"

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
