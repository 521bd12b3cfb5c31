// Package simulation has only tests. They run whole peers, with the users' defaults, in virtual time on a network in
// memory, and let faults happen to them. It lies here because it needs both kinds of loop: Shards and Batches.
//
//	world_test.go       hosts, workers, and what a launcher does for them
//	programs_test.go    the two programs, and their undisturbed results
//	faults_test.go      what may happen
//	simulation_test.go  random runs, and what must hold in each
//	network_test.go     single faults of the network, and what users are told
//	resets_test.go      the same for links that open, and then break
//	planted_test.go     wrong rules that the random runs must find
package simulation
