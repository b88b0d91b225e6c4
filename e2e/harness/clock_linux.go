package harness

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/prometheus/procfs"
)

// CanShiftClock reports whether [Node.ShiftClock] supports this processor.
const CanShiftClock = runtime.GOARCH == "amd64"

// ShiftClock sets the offset of a running broker's wall clock from the true time, in whole seconds. The monotonic clock
// is unchanged, as when NTP steps a clock. ShiftClock needs root, but no special build of the broker.
func (n *Node) ShiftClock(offset time.Duration) {
	n.T.Helper()
	if err := shiftClock(n.PID(), int32(offset/time.Second)); err != nil {
		n.T.Fatalf("shift the clock: %v", err)
	}
}

// shiftClock wraps clock_gettime in a Go process. Time namespaces cannot shift the wall clock.
//
// The Go runtime calls that function through a pointer into the vDSO. Like a debugger, shiftClock writes to the process's
// private copy of the vDSO: the wrapper replaces the ELF header, which is read only at startup.
func shiftClock(pid int, seconds int32) error {
	if !CanShiftClock {
		return errors.ErrUnsupported
	}
	function, err := clockFunctionOffset()
	if err != nil {
		return err
	}
	m, err := openMemory(pid)
	if err != nil {
		return err
	}
	defer m.Close()
	le := binary.LittleEndian
	wrapper := slices.Concat(
		[]byte{0x57, 0x56, 0x56},                                   // push rdi; push rsi; push rsi
		le.AppendUint32([]byte{0xe8}, uint32(function-8)),          // call clock_gettime
		[]byte{0x5e, 0x5e, 0x5f},                                   // pop rsi; pop rsi; pop rdi
		[]byte{0x85, 0xff, 0x75, 0x07},                             // skip the addition unless edi is CLOCK_REALTIME
		le.AppendUint32([]byte{0x48, 0x81, 0x06}, uint32(seconds)), // add [rsi], seconds
		[]byte{0xc3}, // ret
	)
	header := make([]byte, len(elf.ELFMAG))
	if _, err := m.ReadAt(header, m.vdso); err != nil {
		return err
	}
	if _, err := m.WriteAt(wrapper, m.vdso); err != nil || string(header) != elf.ELFMAG {
		return err // Without the header, an earlier call has changed the pointer.
	}
	return m.replacePointer(uint64(m.vdso)+function, uint64(m.vdso))
}

// clockFunctionOffset returns the position of clock_gettime in the vDSO, which is the same in every process.
func clockFunctionOffset() (uint64, error) {
	m, err := openMemory(os.Getpid())
	if err != nil {
		return 0, err
	}
	defer m.Close()
	vdso, err := elf.NewFile(io.NewSectionReader(m, m.vdso, 1<<20))
	if err != nil {
		return 0, err
	}
	symbols, err := vdso.DynamicSymbols()
	for _, s := range symbols {
		if s.Name == "__vdso_clock_gettime" {
			return s.Value, nil
		}
	}
	return 0, errors.Join(errors.New("the vDSO lacks clock_gettime"), err)
}

// addressSpace is the memory of a process.
type addressSpace struct {
	*os.File
	maps []*procfs.ProcMap
	vdso int64 // start address
}

func openMemory(pid int) (m addressSpace, _ error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return m, err
	}
	if m.maps, err = p.ProcMaps(); err != nil {
		return m, err
	}
	for _, region := range m.maps {
		if region.Pathname == "[vdso]" {
			m.vdso = int64(region.StartAddr)
		}
	}
	m.File, err = os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	return m, err
}

// replacePointer changes the first variable that holds a pointer. Global variables have the lowest addresses.
func (m addressSpace) replacePointer(from, to uint64) error {
	for _, region := range m.maps {
		if !region.Perms.Write {
			continue
		}
		data := make([]byte, region.EndAddr-region.StartAddr)
		if _, err := m.ReadAt(data, int64(region.StartAddr)); err != nil {
			return err
		}
		if i := bytes.Index(data, binary.LittleEndian.AppendUint64(nil, from)); i >= 0 {
			_, err := m.WriteAt(binary.LittleEndian.AppendUint64(nil, to), int64(region.StartAddr)+int64(i))
			return err
		}
	}
	return fmt.Errorf("no variable holds the address %#x", from)
}
