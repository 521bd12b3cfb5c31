// Prefetches from the array at R, one block of a shared update ahead (host.BlockBytes). That update copies each block
// before it changes it, and the copy would otherwise wait for memory while nothing is computed.
#define AHEAD(R) PREFETCHT1 32768(R)(DX*1)
