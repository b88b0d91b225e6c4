# An idle client for libmosquitto, with MQTT 5. See idle_test.go for the arguments, input and output.
options=(-V 5 -q 1 -h "${2%:*}" -p "${2##*:}")
mosquitto_sub "${options[@]}" -t "$3" &
mosquitto_pub "${options[@]}" -t replies -l <&0 &
wait -n
kill 0 # the other program would keep the output open
