package birthtime

import "golang.org/x/sys/unix"

// Of returns the creation time of the file or directory, or 0 if it is unknown.
func Of(path string) Time {
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_BTIME, &stat) != nil || stat.Mask&unix.STATX_BTIME == 0 {
		return 0
	}
	return Time(stat.Btime.Sec*1e9 + int64(stat.Btime.Nsec))
}
