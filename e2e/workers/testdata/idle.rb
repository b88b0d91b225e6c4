# An idle client for Ruby's stomp. See idle_test.go for the arguments, input and output.
require "stomp"

_library, address, queue = ARGV
$stdout.sync = true
url = "failover:(stomp://#{address})"
consumer = Stomp::Client.new(url)
["/topic/unused", "/queue/#{queue}"].each { |name| consumer.subscribe(name) { |message| puts message.body } }
publisher = Stomp::Client.new(url)
$stdin.each_line do |line|
  publisher.publish("/queue/replies", line.chomp, persistent: true)
rescue Stomp::Error::NoCurrentConnection
  next # the library is still reconnecting
end
