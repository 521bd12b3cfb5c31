// Package graph has what Bridge and Ring both need of a Gorgonia program: its parameters, the homes of their gradients,
// its solver and the encoding of that, the digest that peers compare, and the checks for a missing Reset and for rand.Seed.
package graph
