// Package node assembles a broker node from storage, core, cluster, admin and plugins.
package node
