package main

// streaming emits the type of the same name in package kernels, and returns its value.
func (s x86) streaming() string {
	copyLines := s.begin("streamLines", "dst []T", "x []T")
	s.load("dst_base", "DI")
	s.load("x_base", "SI")
	s.loadBytes(s.arg("x_len"), "CX")
	s.op("XORQ DX, DX")
	s.op("PCALIGN $32")

	s.label("line")
	s.op("VMOVUPS (SI)(DX*1), Y0")
	s.op("VMOVUPS 32(SI)(DX*1), Y1")
	s.op("VMOVNTPS Y0, (DI)(DX*1)")
	s.op("VMOVNTPS Y1, 32(DI)(DX*1)")
	s.op("ADDQ $64, DX")
	s.op("CMPQ DX, CX")
	s.op("JB line")
	s.end()

	fence := s.begin("fence")
	s.op("SFENCE")
	s.op("RET")
	return s.literal("&streaming", []string{"copyLines: " + copyLines, "Fence: " + fence})
}
