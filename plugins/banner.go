package plugins

// A BannerProvider is a [Frontend] that writes its own entry in the startup banner. By default, the entry
// lists the frontend's addresses.
type BannerProvider interface {
	// Banner returns lines that show how to connect. They must not contain secrets. The addrs argument maps
	// listener names to addresses.
	Banner(addrs map[string]string) []string
}
