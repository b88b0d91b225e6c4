// Package adminapi declares the requests and responses of the REST API.
package adminapi
