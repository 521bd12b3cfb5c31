package planted

import "slices"

// linkFaults remove the checks of records, lanes, and the handshakes of links.
var linkFaults = slices.Concat(recordFaults, laneFaults, handshakeFaults, shmFaults, rtcFaults)
