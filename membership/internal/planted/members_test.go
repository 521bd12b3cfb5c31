package planted

// memberFaults remove the checks of tickets, guests, admission and the control port.
var memberFaults = []fault{}
