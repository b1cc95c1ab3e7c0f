# Runs jobs of Sidekiq, with its ordinary settings for one server. The worker loads this file too.
# Usage: plain_libraries.rb PRODUCER_PORT WORKER_PORT [JOBS]

require "sidekiq"

class Square
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.hset("done:sidekiq", number, number * number) }
  end
end

if $PROGRAM_NAME == __FILE__
  url = ->(port) { "redis://127.0.0.1:#{port}/0" }
  jobs = Integer(ARGV[2] || 20)
  ENV["REDIS_URL"] = url.(ARGV[0])
  worker = spawn({ "REDIS_URL" => url.(ARGV[1]) }, "sidekiq", "-r", File.expand_path(__FILE__), "-c", "2", "-q", "high", "-q", "default")
  begin
    jobs.times { |number| Square.set(queue: number.even? ? "high" : "default").perform_async(number) }
    deadline = Time.now + 50
    until Sidekiq.redis { |redis| redis.hlen("done:sidekiq") } == jobs
      abort "the jobs take too long" if Time.now > deadline
      sleep 0.02
    end
  ensure
    Process.kill("KILL", worker)
    Process.wait(worker)
  end
end
