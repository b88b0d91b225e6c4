// Package setup implements "broker init" and "broker cert", which generate configuration files and certificates.
package setup
