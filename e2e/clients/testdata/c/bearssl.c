// Usage: bearssl MODULUS
// Connects standard input and output to a TLS server, with the small buffers of a microcontroller. File descriptor 3 is
// the connected socket. MODULUS is the server's 2048-bit RSA key, in hexadecimal.
#include <bearssl.h>
#include <poll.h>
#include <stdio.h>
#include <unistd.h>

enum { SOCKET = 3 };

int main(int argc, char **argv) {
	static unsigned char input[1024], output[1024], modulus[256], exponent[] = {1, 0, 1};
	if (argc != 2) return 2;
	for (size_t i = 0; i < sizeof modulus; i++) sscanf(argv[1] + 2 * i, "%2hhx", &modulus[i]);
	br_rsa_public_key key = {modulus, sizeof modulus, exponent, sizeof exponent};

	br_ssl_client_context client;
	br_ssl_engine_context *engine = &client.eng;
	br_x509_minimal_context unused;
	br_x509_knownkey_context pinned;
	br_ssl_client_init_full(&client, &unused, NULL, 0);
	br_x509_knownkey_init_rsa(&pinned, &key, BR_KEYTYPE_SIGN);
	br_ssl_engine_set_x509(engine, &pinned.vtable);
	br_ssl_engine_set_buffers_bidi(engine, input, sizeof input, output, sizeof output);
	br_ssl_client_reset(&client, NULL, 0);

	for (unsigned state; (state = br_ssl_engine_current_state(engine)) != BR_SSL_CLOSED;) {
		struct pollfd ready[] = {{SOCKET, POLLIN, 0}, {state & BR_SSL_SENDAPP ? STDIN_FILENO : -1, POLLIN, 0}};
		unsigned char *buffer;
		size_t size;
		ssize_t n;
		if ((buffer = br_ssl_engine_sendrec_buf(engine, &size))) {
			if ((n = write(SOCKET, buffer, size)) <= 0) return 1;
			br_ssl_engine_sendrec_ack(engine, n);
		} else if ((buffer = br_ssl_engine_recvapp_buf(engine, &size))) {
			if ((n = write(STDOUT_FILENO, buffer, size)) <= 0) return 1;
			br_ssl_engine_recvapp_ack(engine, n);
		} else if (poll(ready, 2, -1) < 0) {
			return 1;
		} else if (ready[0].revents) {
			buffer = br_ssl_engine_recvrec_buf(engine, &size);
			if ((n = read(SOCKET, buffer, size)) <= 0) return 1;
			br_ssl_engine_recvrec_ack(engine, n);
		} else {
			buffer = br_ssl_engine_sendapp_buf(engine, &size);
			if ((n = read(STDIN_FILENO, buffer, size)) <= 0) return 0;
			br_ssl_engine_sendapp_ack(engine, n);
			br_ssl_engine_flush(engine, 0);
		}
	}
	int error = br_ssl_engine_last_error(engine);
	if (error) fprintf(stderr, "BearSSL error %d%s\n", error, error == BR_ERR_TOO_LARGE ? ": record too large" : "");
	return error;
}
