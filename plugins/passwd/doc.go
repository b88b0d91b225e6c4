// Package passwd authenticates clients against a password file. The file has one user per line, in the format
// that "htpasswd -nB NAME" prints:
//
//	name:$2y$10$... (bcrypt)
//	name:$argon2id$v=19$m=65536,t=3,p=4$...$... (argon2id, PHC string format)
//	name:$7$101$...$... (mosquitto_passwd)
//	name:$generated$... (SHA-256 of a password from [Generate])
//
// Empty lines and lines starting with # are ignored. The file cannot hold plaintext passwords, but the "users"
// setting can.
package passwd
