// Package services has the tests of ringrun with real servers: sshd, Slurm, Kubernetes, and other launchers. The servers
// run on hosts that are Linux namespaces, on a network without a way out. The tests need root and the flag -services;
// ".ci/run full services" installs the servers and runs them.
package services
