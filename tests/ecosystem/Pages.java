import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.SecurityDisabledException;

/** Sends the admin requests that Kafdrop's pages use. Arguments: brokers, a topic, a group. */
public class Pages {
    public static void main(String[] arguments) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            var cluster = admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(false));
            System.out.println("brokers " + cluster.nodes().get().size());
            System.out.println("controller " + (cluster.controller().get() != null));
            System.out.println("topic " + admin.listTopics().names().get().contains(arguments[1]));
            var topic = admin.describeTopics(List.of(arguments[1])).allTopicNames().get().get(arguments[1]);
            System.out.println("partitions " + topic.partitions().size());
            var resource = new ConfigResource(ConfigResource.Type.TOPIC, arguments[1]);
            System.out.println("configured " + admin.describeConfigs(List.of(resource)).all().get().get(resource).entries().isEmpty());
            System.out.println("groups " + admin.listGroups().all().get().size());
            var group = admin.describeConsumerGroups(List.of(arguments[2])).all().get().get(arguments[2]);
            System.out.println("state " + group.groupState());
            System.out.println("offsets " + admin.listConsumerGroupOffsets(arguments[2]).partitionsToOffsetAndMetadata().get().size());
            try {
                admin.describeAcls(AclBindingFilter.ANY).values().get();
            } catch (ExecutionException refused) {
                System.out.println("no access control " + (refused.getCause() instanceof SecurityDisabledException));
            }
        }
    }
}
