// Package serve loads a node's settings, and implements the commands that run or check a node with them:
// "broker serve", "broker config" and "broker health".
package serve
