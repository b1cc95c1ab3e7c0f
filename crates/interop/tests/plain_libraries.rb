# Runs jobs of Sidekiq, with its ordinary settings for one server. The worker loads this file too.
# The arguments and the environment are those of plain_libraries.py.

require "sidekiq"

def patiently
  deadline = Time.now + 50
  begin
    yield
  rescue Redis::BaseError
    raise if ENV["EXPECTS_FAULTS"].empty? || Time.now > deadline
    retry
  end
end

class Square
  include Sidekiq::Worker

  def perform(number)
    patiently { Sidekiq.redis { |redis| redis.hset("done", number, number * number) } }
  end
end

if $PROGRAM_NAME == __FILE__
  url = ->(port) { "redis://127.0.0.1:#{port}/0" }
  jobs = Integer(ARGV[1])
  ENV["REDIS_URL"] = url.(ARGV[3])
  options = ["-r", File.expand_path(__FILE__), "-c", "2", "-q", "high", "-q", "default"]
  worker = spawn({ "REDIS_URL" => url.(ARGV[4]) }, "sidekiq", *options, out: :err)
  $stdout.sync = true
  begin
    0.step(by: jobs) do |first|
      began = Time.now
      (first...first + jobs).each do |number|
        patiently { Square.set(queue: number.even? ? "high" : "default").perform_async(number) }
      end
      until patiently { Sidekiq.redis { |redis| redis.hlen("done") } } == first + jobs
        abort "the jobs take too long" if Time.now > began + 50
        sleep 0.02
      end
      puts "round #{Time.now - began}"
      break if File.exist?(ARGV[2])
    end
  ensure
    Process.kill("KILL", worker)
    Process.wait(worker)
  end
end
