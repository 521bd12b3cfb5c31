package planted

// linkFaults remove the checks of records, lanes, and the handshakes of links.
var linkFaults = []fault{}
